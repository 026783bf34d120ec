"""Measures what quorate adds to the build of a program. `make size` runs it.

Times are processor time, so other load on the machine changes them little. The library is compiled
alone and not incrementally, like a dependency from git. The first program is that of the README,
in a new project with cargo's defaults. Its time includes all dependencies.

The variable PROFILE adds settings for quorate in release builds, such as `codegen-units = 1`.
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
OUT = ROOT / "target/size"
TLS = ', features = ["tls"]'
ALL_FEATURES = ', features = ["auth", "cron", "discover", "metrics", "testing", "tls"]'
FIRST_PROGRAM = "examples/first_program.rs"
# With this wrapper of rustc, cargo compiles every crate except quorate.
WITHOUT_QUORATE = '#!/bin/sh\n[ "$CARGO_PKG_NAME" != quorate ] && exec "$@"\n'

# A figure and its unit, by the title of its row.
Figures = dict[str, tuple[float, str]]


@dataclass
class Cost:
    seconds: float
    # The peak of the largest process.
    memory_mb: float


@dataclass
class Project:
    """A program that depends on one version of quorate."""

    directory: Path
    target: Path

    def command(self, *arguments: str) -> list[str]:
        manifest = self.directory / "Cargo.toml"
        places = [f"--manifest-path={manifest}", f"--target-dir={self.target}"]
        return ["cargo", *arguments, "--quiet", *places]

    def cargo(self, *arguments: str, **variables: str) -> Cost:
        command = self.command(*arguments)
        child = subprocess.Popen(command, env={**os.environ, **variables})
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
        if child.returncode != 0:
            sys.exit(f"this command has failed: {' '.join(command)}")
        bytes_per_unit = 1 if sys.platform == "darwin" else 1024
        return Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss * bytes_per_unit / 1e6)

    def library_alone(self, action: str, profile: str = "--profile=dev") -> Cost:
        """Compiles the dependencies first, and then measures the crate quorate."""
        self.cargo("clean", profile, "--package=quorate")
        wrapped = {**os.environ, "RUSTC_WRAPPER": str(OUT / "without-quorate")}
        dependencies = self.command(action, profile, "--keep-going")
        subprocess.run(dependencies, env=wrapped, stderr=subprocess.DEVNULL, check=False)
        return self.cargo(action, profile, "--package=quorate", CARGO_INCREMENTAL="0")

    def cold_build(self) -> Cost:
        """Measures a debug build with all dependencies."""
        shutil.rmtree(self.target / "debug", ignore_errors=True)
        subprocess.run(["cargo", "fetch", "--quiet"], cwd=self.directory, check=True)
        return self.cargo("build")

    def program_mb(self, profile: str) -> float:
        return (self.target / profile / "program").stat().st_size / 1e6


def new_project(source: Path, program: str, options: str) -> Project:
    directory = OUT / "project"
    (directory / "src").mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / program, directory / "src/main.rs")
    shutil.copy(source / "Cargo.lock", directory)
    tokio = '"full"' if program == FIRST_PROGRAM else '"macros", "rt-multi-thread"'
    others = 'futures = "0.3"\ntracing-subscriber = "0.3"' if program == FIRST_PROGRAM else ""
    (directory / "Cargo.toml").write_text(f"""\
package = {{ name = "program", edition = "2024" }}
profile.release.strip = true
profile.release.package.quorate = {{ {os.environ.get("PROFILE", "")} }}
[dependencies]
quorate = {{ path = "{source}"{options} }}
tokio = {{ version = "1", features = [{tokio}] }}
{others}
[workspace]
""")
    return Project(directory, OUT / "build")


def check(source: Path) -> Figures:
    with_tls = new_project(source, FIRST_PROGRAM, TLS).library_alone("check")
    with_all = new_project(source, FIRST_PROGRAM, ALL_FEATURES).library_alone("check")
    return {
        "cargo check, with tls": (with_tls.seconds, "s"),
        "cargo check, all features": (with_all.seconds, "s"),
    }


def debug(source: Path) -> Figures:
    with_tls = new_project(source, FIRST_PROGRAM, TLS).library_alone("build")
    with_all = new_project(source, FIRST_PROGRAM, ALL_FEATURES).library_alone("build")
    return {
        "debug build, with tls": (with_tls.seconds, "s"),
        "debug build, all features": (with_all.seconds, "s"),
        "peak memory, all features": (with_all.memory_mb, "MB"),
    }


def release(source: Path) -> Figures:
    project = new_project(source, "tests/size/member.rs", "")
    library = project.library_alone("build", "--release")
    project.cargo("build", "--release")
    return {
        "release build": (library.seconds, "s"),
        "release program, stripped": (project.program_mb("release"), "MB"),
    }


def client(source: Path) -> Figures:
    project = new_project(source, "tests/size/client.rs", ", default-features = false")
    project.cargo("build", "--release")
    return {"remote client, stripped": (project.program_mb("release"), "MB")}


def remote(source: Path) -> Figures:
    project = new_project(source, FIRST_PROGRAM, f", default-features = false{TLS}")
    return {"first program, no node": (project.cold_build().seconds, "s")}


def first(source: Path) -> Figures:
    project = new_project(source, FIRST_PROGRAM, TLS)
    cost = project.cold_build()
    return {
        "first program, build": (cost.seconds, "s"),
        "first program, size": (project.program_mb("debug"), "MB"),
    }


# `remote` and `first` delete the debug builds, and `debug` reuses the dependencies of `first`.
ROWS: dict[str, Callable[[Path], Figures]] = {
    "remote": remote,
    "first": first,
    "check": check,
    "debug": debug,
    "release": release,
    "client": client,
}


def unpack(commit: str) -> Path:
    directory = OUT / "beside"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode != 0:
        sys.exit(f"{commit} is no commit of this clone: check it, or run git fetch --unshallow")
    subprocess.run(["tar", "-xm"], cwd=directory, input=archive.stdout, check=True)
    return directory


def shown(value: float, unit: str) -> str:
    return f"{value:.2f} {unit}" if value < 20 else f"{value:.0f} {unit}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", metavar="COMMIT", help="also measure this commit")
    parser.add_argument("rows", nargs="*", help=f"only these of: {' '.join(ROWS)}")
    arguments = parser.parse_args()
    for name in arguments.rows:
        if name not in ROWS:
            parser.error(f"{name} is none of the rows: {' '.join(ROWS)}")
    # These variables would replace cargo's defaults.
    for name in list(os.environ):
        if name.startswith(("CARGO_PROFILE_", "CARGO_INCREMENTAL", "RUSTC_WRAPPER")):
            del os.environ[name]
    OUT.mkdir(parents=True, exist_ok=True)
    (OUT / "without-quorate").write_text(WITHOUT_QUORATE)
    (OUT / "without-quorate").chmod(0o755)

    beside = unpack(arguments.beside) if arguments.beside else None
    further_columns = f" {arguments.beside:>10}  ratio" if beside else ""
    print(f"{'':26} {'this tree':>10}{further_columns}", flush=True)
    for name in arguments.rows or ROWS:
        own = ROWS[name](ROOT)
        other = ROWS[name](beside) if beside else None
        for title, (value, unit) in own.items():
            line = f"{title:26} {shown(value, unit):>10}"
            if other:
                other_value = other[title][0]
                line += f" {shown(other_value, unit):>10}   {value / other_value:.2f}"
            print(line, flush=True)


if __name__ == "__main__":
    main()
