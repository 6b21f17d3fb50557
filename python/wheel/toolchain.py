"""Provides a Go that can build go.mod: the machine's own, or else the toolchain that Go's makers publish as a module."""

from __future__ import annotations

import base64
import hashlib
import io
import os
import platform
import shutil
import subprocess
import sys
import zipfile
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import goproxy

MODULE = "golang.org/toolchain"
RELEASE = "go1.27.5"  # the toolchain of go.mod
# By processor, Go's name for it and the line of https://sum.golang.org/lookup/golang.org/toolchain@v0.0.1-RELEASE.linux-NAME.
# That hash covers the files and not their archive, which a company's proxy may pack again.
SUMS = {
    "x86_64": ("amd64", "h1:sPYjVmg/vHAi/rEghTfQ5CSKqd8QbAv6L5gH4KGPkms="),
    "aarch64": ("arm64", "h1:xqtd9UKflCdYzddKKf91/hK230lMTqlPHPimV/aLMlw="),
}
# Go's own limit for a module, packed and unpacked.
MOST_BYTES = 500 << 20

OR_A_WHEEL = "Without a network, install a wheel that `make wheels` has built on another machine."


@dataclass(frozen=True)
class Go:
    """The program go, and the environment to run it in."""

    program: str
    environment: Mapping[str, str]


class _Obstacle(Exception):
    """The build cannot get a toolchain that runs, but an older Go may. It has its own logins and certificates, and unpacks elsewhere."""


def provide(root: Path, scratch: Path) -> Go:
    """Returns a Go for the module in root. If the machine has none, it is unpacked into scratch."""
    own = shutil.which("go") or shutil.which("/usr/local/go/bin/go")
    if own and _can_build(own, root):
        return Go(own, os.environ)
    found = f"{own} cannot build go.mod" if own else "there is no go on PATH"
    print(f"kvferry: {found}, so the build uses Go's own toolchain {RELEASE}", file=sys.stderr, flush=True)
    try:
        return _fetch(scratch)
    except _Obstacle as obstacle:
        if own is None:
            sys.exit(f"kvferry: {obstacle}")
        print(f"kvferry: asking {own} to fetch that toolchain", file=sys.stderr, flush=True)
        asked = subprocess.run([own, "list", "-m"], cwd=root, stdout=subprocess.DEVNULL)
        if asked.returncode != 0:
            sys.exit(f"kvferry: {obstacle}")
        return Go(own, os.environ)


def _fetch(scratch: Path) -> Go:
    machine = platform.machine()
    if machine not in SUMS:
        raise _Obstacle(f"processor: got {machine}, want {' or '.join(SUMS)} to fetch Go. Install {RELEASE}, and try again")
    processor, checksum = SUMS[machine]
    version = f"v0.0.1-{RELEASE}.linux-{processor}"
    goroot = _unpack(_archive(version, checksum), scratch, f"{MODULE}@{version}")
    program = goroot / "bin" / "go"
    if not os.access(program, os.X_OK):
        raise _Obstacle(f"TMPDIR: got {scratch.parent}, which is mounted with noexec, want a folder in which Go can run")
    return Go(str(program), {**os.environ, "GOROOT": str(goroot), "GOTOOLCHAIN": "local"})


def module_sum(archive: bytes) -> str:
    """Returns the hash that go.sum has for a module's archive, or what is wrong with the archive."""
    try:
        with zipfile.ZipFile(io.BytesIO(archive)) as packed:
            files = sorted(packed.infolist(), key=lambda file: file.filename)
            if sum(file.file_size for file in files) > MOST_BYTES:
                return f"files of more than {MOST_BYTES} bytes"
            listing = "".join(f"{hashlib.sha256(packed.read(file)).hexdigest()}  {file.filename}\n" for file in files)
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError, OSError):
        return "no whole zip archive"
    return "h1:" + base64.b64encode(hashlib.sha256(listing.encode()).digest()).decode()


def _can_build(go: str, root: Path) -> bool:
    """An older Go passes if it has the toolchain of go.mod at hand. It may not fetch that here, where nobody would see the progress."""
    return subprocess.run([go, "list", "-m"], cwd=root, env={**os.environ, "GOPROXY": "off"}, capture_output=True).returncode == 0


def _archive(version: str, checksum: str) -> bytes:
    """Returns the module's archive. Each build checks the cached one, so a damaged or half-written file is only fetched again."""
    cached = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "kvferry", "go", f"{version}.zip")
    archive = cached.read_bytes() if cached.exists() else b""
    if module_sum(archive) == checksum:
        return archive
    try:
        archive = goproxy.download(f"{MODULE}/@v/{version}.zip", MOST_BYTES)
    except goproxy.Failure as failure:
        text = f"cannot fetch Go: {failure}\nSet GOPROXY to a proxy that answers, or install {RELEASE}. {OR_A_WHEEL}"
        if isinstance(failure, goproxy.Silence):  # an older Go would wait much longer for the same proxy
            sys.exit(f"kvferry: {text}")
        raise _Obstacle(text) from None
    got = module_sum(archive)
    if got != checksum:
        sys.exit(f"kvferry: checksum of {MODULE}@{version}: got {got}, want {checksum}. Set GOPROXY to another proxy, or install {RELEASE}")
    try:
        cached.parent.mkdir(parents=True, exist_ok=True)
        cached.write_bytes(archive)
    except OSError as error:
        print(f"kvferry: the next build must fetch Go again: {error}", file=sys.stderr, flush=True)
    return archive


def _unpack(archive: bytes, scratch: Path, top: str) -> Path:
    """Returns the GOROOT. A module has no executable files and no inner go.mod, so this restores both, as Go does."""
    with zipfile.ZipFile(io.BytesIO(archive)) as packed:
        packed.extractall(scratch)
    goroot = scratch / top
    for program in [*goroot.glob("bin/*"), *goroot.glob("pkg/tool/*/*")]:
        program.chmod(0o755)
    for file in list(goroot.rglob("_go.mod")):
        file.rename(file.with_name("go.mod"))
    return goroot
