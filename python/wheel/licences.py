"""Finds the licence texts of the code that a build links. Each result maps a name in the wheel to a file."""

from __future__ import annotations

import importlib.util
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath

import toolchain

TEXT = re.compile(r"(LICEN[CS]ES?|COPYING|COPYRIGHT|NOTICE|PATENTS)([-.].*)?(?<!\.go)", re.IGNORECASE)

# Prints the module, the name and the folder of each package but ours. The standard library counts as the module "go".
PACKAGES = "{{if .Standard}}go go/src/{{.ImportPath}} {{.Dir}}{{else if not .Module.Main}}{{.Module.Path}} {{.ImportPath}} {{.Dir}}{{end}}"


def of_program(go: str, main: Path, environment: Mapping[str, str]) -> dict[str, Path]:
    """Returns the texts of all Go packages that the program in the folder `main` links. Go fetches those that it lacks."""
    listed = subprocess.run([go, "list", "-deps", "-buildvcs=false", "-f", PACKAGES], cwd=main, env=environment, stdout=subprocess.PIPE)
    if listed.returncode != 0:
        sys.exit(f"kvferry: Go cannot get the program's packages, see above. {toolchain.OR_A_WHEEL}")
    texts: dict[str, Path] = {}
    lacking = set()
    for line in listed.stdout.decode().splitlines():
        module, package, folder = line.split(" ", 2)
        found = _covering(module, PurePosixPath(package), Path(folder))
        texts |= found
        if not found:
            lacking.add(module)
    # Some distributions move Go's licence out of GOROOT. That must not stop an installation.
    for module in sorted(lacking):
        print(f"kvferry: {module} has no licence file here: add its text before you pass this wheel on", file=sys.stderr)
    return texts


def of_compiler(own_compiler: Sequence[str]) -> dict[str, Path]:
    """Returns the texts of Zig's runtime and of its start files from glibc, if Zig compiles. gcc's and clang's runtimes ask for none."""
    is_zig = not own_compiler or "zig" in " ".join(own_compiler)
    zig = importlib.util.find_spec("ziglang")
    if not is_zig or zig is None or zig.origin is None:
        return {}
    glibc = "lib/libc/glibc"
    return _covering("zig", PurePosixPath("zig", glibc), Path(zig.origin).parent / glibc)


def _covering(module: str, package: PurePosixPath, folder: Path) -> dict[str, Path]:
    """Returns the texts in a package's folder, and in those above it within its module."""
    texts = {str(package / file.name): file for file in sorted(folder.iterdir()) if TEXT.fullmatch(file.name) and file.is_file()}
    if str(package) == module:
        return texts
    return texts | _covering(module, package.parent, folder.parent)
