"""Measures the goodput of Python or C beside Rust's. The top-level benches/README.md has the method."""

from __future__ import annotations

import argparse
import contextlib
import os
import secrets
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
CLIENTS = HERE.parents[2] / "proto-docs/clients"


def run_build(client: str, profile: str, example: str = "") -> str:
    env = {**os.environ, "EXAMPLE": example}
    return subprocess.check_output([CLIENTS / client / "build", profile], env=env, text=True).strip()


def build(language: str) -> dict[str, list[str]]:
    """Return the command of each kind of node. All kinds have the same compiler settings."""
    profile = "dist" if language == "c" else "release"
    rust = run_build("c", profile, example="goodput")
    commands = {"Rust": [rust, "async"], "Rust blocking": [rust, "blocking"]}
    if language == "c":
        prefix, program = run_build("c", profile), f"{rust}-c"
        library = [f"-I{prefix}/include", f"-L{prefix}/lib", f"-Wl,-rpath,{prefix}/lib", "-lemnetchain"]
        subprocess.run(["cc", "-O2", str(HERE / "goodput.c"), *library, "-o", program], check=True)
        return {**commands, "C": [program]}
    node = [run_build("native", profile), "-I", str(HERE / "goodput_node.py")]
    return {**commands, **{form: [*node, form] for form in ("asyncio", "blocking")}}


@contextlib.contextmanager
def running(command: list[str]) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def service(binary: str) -> Iterator[str]:
    """Start an instance, and yield its URL with `{}` for the name of a chain."""
    flags = [f"--{name}-addr=127.0.0.1:0" for name in ("chain", "dis", "http", "udp")]
    with (
        tempfile.TemporaryDirectory() as data,
        running([binary, "--data-dir", data, "--log-level", "error", *flags]) as process,
    ):
        assert process.stdout
        chain, _, udp = (process.stdout.readline().split()[-1] for _ in range(3))
        yield f"emnet://{chain}/{{}}?udp={udp}"


def measure(command: list[str], url: str, size: int, seconds: float) -> tuple[float, float]:
    """Return Mbit/s, and processor seconds per GB."""
    url, arguments = url.format(secrets.token_hex(8)), [str(size), str(seconds)]
    before = os.times()
    with running([*command, url, "send", *arguments]):
        receiver = [*command, url, "receive", *arguments]
        measured, total = map(int, subprocess.check_output(receiver, timeout=seconds + 60).split())
    cpu = sum(os.times()[2:4]) - sum(before[2:4])
    return measured * size * 8 / seconds / 1e6, cpu / (total * size / 1e9)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="any build of EMNetChain; it carries no traffic")
    parser.add_argument("--language", choices=["python", "c"], default="python")
    parser.add_argument("--sizes", type=int, nargs="+", default=[1000, 64000])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2)
    options = parser.parse_args()
    if min(options.sizes) < 8 or options.rounds < 1 or not options.seconds > 0:
        parser.error("sizes are at least 8, and rounds and seconds are positive")
    commands = build(options.language)
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}")
    print(f"{'bytes':>8} {'client':<13} {'messages/s':>10} {'Mbit/s':>7} {'CPU s/GB':>9}  of Rust")
    with service(options.server) as url:
        for size in options.sizes:
            rounds = [
                {kind: measure(it, url, size, options.seconds) for kind, it in commands.items()}
                for _ in range(options.rounds)
            ]
            for kind in commands:
                rate, cpu = map(statistics.median, zip(*(it[kind] for it in rounds)))
                ratios = [it[kind][0] / it["Rust"][0] for it in rounds]
                ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                figures = f"{rate * 1e6 / 8 / size:>10.0f} {rate:>7.0f} {cpu:>9.1f}"
                print(f"{size:>8} {kind:<13} {figures}  {ratio}", flush=True)


if __name__ == "__main__":
    main()
