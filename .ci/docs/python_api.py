"""Renders the reference of the Python package with pdoc: `python_api.py DIRECTORY`.

pdoc omits the members that a class inherits from a private base class, such as `Node.link_stats`.
So this first copies those members into each public class.
"""

import importlib
import sys
from pathlib import Path

import pdoc  # type: ignore[import-not-found, unused-ignore]

package = importlib.import_module("emnetchain")
for public in (getattr(package, name) for name in package.__all__):
    for base in getattr(public, "__mro__", ())[1:]:
        if base.__name__.startswith("_"):
            for name, member in vars(base).items():
                if name not in vars(public) and (name == "__init__" or not name.startswith("_")):
                    setattr(public, name, member)

pdoc.render.configure(show_source=False)
pdoc.pdoc("emnetchain", output_directory=Path(sys.argv[1]))
