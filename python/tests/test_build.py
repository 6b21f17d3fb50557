"""What a build from source does about RDMA, licences and the commit. tests/wheels/run tests the wheels of `make wheels`."""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SETTING = "KVFERRY_BUILD_WITHOUT_RDMA"
GO = shutil.which("go")
pytestmark = [pytest.mark.long, pytest.mark.skipif(GO is None or shutil.which("gcc") is None, reason="needs Go and gcc")]

# A program that prints how it was built.
MAIN = """package main

import "kvferry/internal/release"

func main() { println(release.Commit(), release.Number, release.RDMA) }
"""
LIBRARY = """#if defined(__SSE3__) || defined(__ARM_FEATURE_CRC32)
#error "older CPUs cannot run this"
#endif
__attribute__((visibility("default"))) int one(void) { return 1; }
"""
SOURCES = {
    "go.mod": "module kvferry\n\ngo 1.22\n",
    "cmd/node/main.go": MAIN,
    "python/kvferry/__init__.py": "",
    "README.md": "",
}


def git(folder, *arguments):
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
    return subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True).stdout.strip()


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.fixture
def clone(tmp_path):
    """A clone with the real build files, and a program that compiles at once."""
    root = tmp_path / "clone"
    shutil.copytree(ROOT / "python/wheel", root / "python/wheel")
    shutil.copytree(ROOT / "internal/release", root / "internal/release")
    (root / "python/native").mkdir()
    (root / "python/native/one.c").write_text(LIBRARY)
    for name in ("pyproject.toml", ".gitignore"):
        shutil.copy(ROOT / name, root)
    write(root, SOURCES)
    git(root, "init")
    git(root, "add", ".")
    git(root, "commit", "-m", "first")
    return root


def build(root, target="wheel", compiler=True, front=(), **variables):
    """Builds with only Go, git and perhaps gcc on PATH. compiler may also be an argument that this gcc refuses."""
    tools = root.parent / "tools"
    shutil.rmtree(tools, ignore_errors=True)
    tools.mkdir()
    for name, path in {
        "go": GO,
        "git": shutil.which("git"),
        **({name: shutil.which(name) for name in ("gcc", "as", "ld")} if compiler else {}),
    }.items():
        (tools / name).symlink_to(path)
    if isinstance(compiler, str):
        (tools / "gcc").unlink()
        (tools / "gcc").write_text(f'#!/bin/sh\ncase "$*" in *{compiler}*) exit 1;; esac\nexec {shutil.which("gcc")} "$@"\n')
        (tools / "gcc").chmod(0o755)
    environment = {name: value for name, value in os.environ.items() if name not in ("CC", "CGO_ENABLED", SETTING)}
    environment |= {"PATH": str(tools), "GOENV": "off", **variables}
    command = [sys.executable, "-m", *(front or ["hatchling", "build", "--target", target])]
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)


def licences(root):
    with zipfile.ZipFile(next(root.glob("dist/*.whl"))) as wheel:
        return {name.split("/licenses/")[1]: wheel.read(name).decode() for name in wheel.namelist() if "/licenses/" in name}


def program_says(root, **how):
    done = build(root, **how)
    assert done.returncode == 0, done.stderr
    with zipfile.ZipFile(next(root.glob("dist/*.whl"))) as wheel:
        program = Path(wheel.extract("kvferry/bin/kvferry", root / "dist"))
    program.chmod(0o755)
    return subprocess.run([program], check=True, capture_output=True, text=True).stderr.split()


@pytest.mark.parametrize(
    ("how", "message"),
    [
        ({"compiler": False}, "RDMA needs a C compiler, and there is no gcc on PATH"),
        ({"compiler": False, "CGO_ENABLED": "1"}, "RDMA needs a C compiler, and there is no gcc on PATH"),
        ({"CC": "clang -m64"}, "RDMA needs a C compiler, and there is no clang -m64 on PATH"),
        ({"compiler": "probe.c"}, "RDMA needs a C compiler, and gcc cannot link a program"),
        ({"CGO_ENABLED": "0"}, "RDMA needs cgo, and Go's CGO_ENABLED is 0"),
        ({"CGO_ENABLED": "0", SETTING: "0"}, "RDMA needs cgo"),
        ({SETTING: "yes"}, "is 'yes', want 0 or 1"),
    ],
)
def test_a_build_that_would_lack_rdma_unasked_fails(clone, how, message):
    done = build(clone, **how)
    assert done.returncode != 0 and message in done.stderr and SETTING in done.stderr
    assert not list(clone.glob("dist/*"))


@pytest.mark.parametrize("system", ["Darwin", "Windows"])
def test_a_build_on_another_system_says_that_it_needs_linux(clone, tmp_path, system):
    write(tmp_path, {"site/sitecustomize.py": f"import platform\nplatform.system = lambda: {system!r}\n"})
    done = build(clone, PYTHONPATH=str(tmp_path / "site"))
    assert done.returncode != 0 and f"system: got {system}, want Linux" in done.stderr
    assert not list(clone.glob("dist/*"))


@pytest.mark.parametrize(("how", "cgo"), [({}, "true"), ({SETTING: "1"}, "false")])
def test_the_setting_decides_on_rdma(clone, how, cgo):
    assert program_says(clone, **how)[-1] == cgo


@pytest.mark.skipif("KVFERRY_TEST_TURN" in os.environ, reason="left out: runs with --full, because it fetches Zig")
@pytest.mark.parametrize(("compiler", "without_rdma"), [(False, "1"), ("-std=c23", "0")])
def test_pip_builds_the_library_without_a_compiler_of_c23(clone, compiler, without_rdma):
    done = build(clone, compiler=compiler, front=["pip", "wheel", "--no-deps", "--wheel-dir", "dist", "."], **{SETTING: without_rdma})
    assert done.returncode == 0, done.stderr
    with zipfile.ZipFile(next(clone.glob("dist/*.whl"))) as wheel:
        assert ctypes.CDLL(wheel.extract("kvferry/bin/libkvferry.so", clone / "dist")).one() == 1
    assert {"zig/LICENSE", "zig/lib/libc/glibc/LICENSES"} <= licences(clone).keys()


def test_a_wheel_has_the_texts_that_cover_linked_packages_and_names_a_module_without_any(clone):
    covering = ["a/LICENSE.txt", "a/NOTICE", "a/used/COPYING"]
    files = {
        **{name: name for name in (*covering, "a/unused/LICENSE", "LICENSE")},
        "a/go.mod": "module x.test/a",
        "a/used/deep/license.go": "package deep",
        "b/go.mod": "module x.test/b",
        "b/b.go": "package b",
        "cmd/node/uses.go": 'package main\nimport _ "x.test/a/used/deep"\nimport _ "x.test/b"',
        "go.mod": SOURCES["go.mod"] + "".join(f"require x.test/{name} v0.0.0\nreplace x.test/{name} => ./{name}\n" for name in "ab"),
    }
    write(clone, files)
    done = build(clone)
    assert done.returncode == 0 and "x.test/b has no licence file" in done.stderr, done.stderr
    beside_go = {name: text for name, text in licences(clone).items() if not name.startswith("go/")}
    assert beside_go == {"LICENSE": "LICENSE", **{f"x.test/{name}": name for name in covering}}


@pytest.mark.parametrize("lack", ["zig", "module"])
def test_what_cannot_be_fetched_ends_the_build_before_go_compiles(clone, lack):
    if lack == "module":
        write(clone, {"cmd/node/uses.go": 'package main\nimport _ "x.test/a"', "go.mod": SOURCES["go.mod"] + "require x.test/a v1.0.0\n"})
    done = build(clone, compiler=lack != "zig" or "-std=c23", GOPROXY="off")
    assert done.returncode != 0 and "make wheels" in done.stderr and "compiling the program" not in done.stderr, done.stderr


@pytest.mark.parametrize("fails", ["Go", "the compiler of C23"])
def test_a_build_that_fails_with_a_read_only_home_names_it_last(clone, monkeypatch, fails):
    for name in "GOCACHE", "XDG_CACHE_HOME":
        monkeypatch.delenv(name, raising=False)
    how = {"compiler": fails == "Go" or "-shared", "GOPROXY": "off"}
    done = build(clone, HOME="/proc/home", **how | ({} if fails == "Go" else {"GOCACHE": str(clone.parent / "cache")}))
    assert done.returncode != 0 and done.stderr.splitlines()[-1].startswith("kvferry: HOME: got /proc/home"), done.stderr
    assert "HOME" not in build(clone, **how).stderr


@pytest.mark.parametrize("compiler", [False, "-std=c23", True])
def test_a_build_asks_for_zig_only_without_a_compiler_of_c23(clone, compiler):
    (clone / "ask.py").write_text("import hatchling.build\nprint(hatchling.build.get_requires_for_build_wheel())")
    done = build(clone, compiler=compiler, front=["ask"])
    assert done.returncode == 0 and ("ziglang" in done.stdout) == (compiler is not True), done


def test_the_wheel_and_its_program_have_one_release(clone):
    release = program_says(clone)[1]
    assert next(clone.glob("dist/*.whl")).name.startswith(f"kvferry-{release}-")


def test_the_program_knows_its_commit_also_from_an_sdist_inside_another_repository(clone, tmp_path):
    commit = git(clone, "rev-parse", "--short=12", "HEAD")
    assert program_says(clone)[0] == commit
    assert build(clone, "sdist").returncode == 0
    subprocess.run(["tar", "-xzf", next(clone.glob("dist/*.tar.gz"))], cwd=tmp_path, check=True)
    git(tmp_path, "init")
    git(tmp_path, "commit", "--allow-empty", "-m", "another")
    assert program_says(next(tmp_path.glob("kvferry-*")))[0] == commit
    (clone / "README.md").write_text("changed")
    assert program_says(clone)[0] == commit + "-dirty"
