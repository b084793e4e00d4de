#!/usr/bin/env python3
"""Prepares and compares the JSON output of rustdoc, for the API check.

    api.py merge FACADE INNER...       prints the crates as if they were one crate
    api.py compare OLD NEW ADDITIONS   fails if a public path is gone, or if the service has a new path, or
                                       if a new path is not listed, or lacks docs or `Debug`

cargo-semver-checks does not follow a re-export into another crate, which is why `merge` exists.
It also accepts any new item, but an item that is `pub` only for a sibling crate must not become
public through the facade, because the next release would freeze it.
"""

import json
import sys
from pathlib import Path

#: The keys under which rustdoc stores the ids of items, and the keys of its other numbers.
ID_KEYS = {"fields", "id", "implementations", "impls", "items", "links", "parent", "tuple", "variants"}
NUMBER_KEYS = {"align", "begin", "crate_id", "end", "packed"}
IDS_PER_CRATE = 10_000_000


def renumber(value, new_id, key=None):
    if isinstance(value, dict):
        return {name: renumber(it, new_id, key if key == "links" else name) for name, it in value.items()}
    if isinstance(value, list):
        return [renumber(it, new_id, key) for it in value]
    if type(value) is not int or key in NUMBER_KEYS:
        return value
    assert key in ID_KEYS, f"rustdoc's format has changed: is {key} an id?"
    return new_id(value)


def merge(crates):
    # A crate refers to another crate's item by its kind, and the path at which it is defined.
    defined = {
        (it["kind"], *it["path"]): int(old) + number * IDS_PER_CRATE
        for number, crate in enumerate(crates)
        for old, it in crate["paths"].items()
        if it["crate_id"] == 0
    }
    merged = {**crates[0], "index": {}, "paths": {}}
    for number, crate in enumerate(crates):
        offset = number * IDS_PER_CRATE
        ids = {int(old): defined.get((it["kind"], *it["path"])) for old, it in crate["paths"].items() if it["crate_id"]}

        def new_id(old, ids=ids, offset=offset):
            return ids.get(old) or old + offset

        for table in "index", "paths":
            for old, entry in crate[table].items():
                if not ids.get(int(old)):
                    merged[table][int(old) + offset] = renumber(entry, new_id)
    return merged


def public_paths(crate):
    """Returns every path that a dependent crate can name, with its item. Methods and fields count."""
    index = {int(number): item for number, item in crate["index"].items()}

    def members(item):
        ((kind, inner),) = item["inner"].items()
        ids = list(inner["items"]) if kind == "module" else []
        if kind == "struct" and inner["kind"] != "unit":
            ids += inner["kind"].get("tuple") or inner["kind"].get("plain", {}).get("fields", [])
        if kind in ("struct", "enum"):
            impls = [index[it]["inner"]["impl"] for it in inner["impls"]]
            ids += [it for impl in impls if not impl["trait"] for it in impl["items"]]
        for member in (index[it] for it in ids if index[it]["visibility"] == "public"):
            use = member["inner"].get("use")
            if not use:
                yield member["name"], member
            elif use["is_glob"]:
                yield from members(index[use["id"]])
            else:
                yield use["name"], index.get(use["id"])

    def walk(item, prefix):
        for name, member in members(item):
            yield prefix + name, member
            if member:
                yield from walk(member, f"{prefix}{name}::")

    return dict(walk(index[crate["root"]], ""))


def lacks_docs(item):
    """The compiler's lint cannot tell the API from the items that are `pub` for a sibling crate."""
    return item and not item["docs"] and not item["name"].isdigit() and "doc(hidden)" not in str(item["attrs"])


def lacks_debug(item, crate):
    """The inner crates turn this lint off too. cargo-semver-checks guards the types of the baseline."""
    definition = item and (item["inner"].get("struct") or item["inner"].get("enum"))
    if not definition:
        return False
    traits = (crate["index"][str(it)]["inner"]["impl"]["trait"] for it in definition["impls"])
    return not any(it and it["path"].rpartition("::")[2] == "Debug" for it in traits)


def compare(old_crate, new_crate, additions):
    old, new = public_paths(old_crate), public_paths(new_crate)
    listed = {line.removeprefix("path ") for line in additions if line.startswith("path ")}
    carried = {line.removeprefix("carried ") for line in additions if line.startswith("carried ")}
    added = new.keys() - old.keys()
    of_client = {it for it in added if it.startswith("client::")}
    faults = [f"REMOVED path {it}" for it in old.keys() - new.keys()]
    faults += [f"UNLISTED path {it}" for it in of_client - listed]
    faults += [f"NEW path of the service {it}; make it private" for it in added - of_client - carried]
    faults += [f"UNDOCUMENTED path {it}" for it in added if lacks_docs(new[it])]
    faults += [f"NO DEBUG for path {it}" for it in added if lacks_debug(new[it], new_crate)]
    print(f"{len(new)} public paths")
    sys.exit("\n".join(sorted(faults)) or 0)


if __name__ == "__main__":
    command, *files = sys.argv[1:]
    texts = [Path(it).read_text(encoding="utf-8") for it in files]
    if command == "merge":
        print(json.dumps(merge([json.loads(it) for it in texts])))
    else:
        compare(json.loads(texts[0]), json.loads(texts[1]), texts[2].splitlines())
