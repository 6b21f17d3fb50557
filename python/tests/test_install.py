"""The effect of installing the wheel, and its compatibility with protobuf versions."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

wheel = os.environ.get("KVFERRY_TEST_WHEEL", "")
protobufs = Path(os.environ.get("KVFERRY_TEST_PROTOBUFS", "none"))
pytestmark = pytest.mark.skipif(not wheel, reason="needs the wheel that scripts/python-checks builds")


def run(*command: str | Path, **environment: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **environment})
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
    return done.stdout


def test_the_wheel_has_the_licences_of_all_that_its_program_links(tmp_path: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        info = next(folder for folder in zipfile.Path(archive).iterdir() if folder.name.endswith(".dist-info"))
        assert "License-Expression: Apache-2.0" in (info / "METADATA").read_text()
        texts = info / "licenses"
        assert "Apache License" in (texts / "LICENSE").read_text()
        assert "KVFerry" in (texts / "NOTICE").read_text()

        program = Path(archive.extract("kvferry/bin/kvferry", tmp_path))
        program.chmod(0o755)
        modules = [line.split()[1] for line in run("go", "version", "-m", program).splitlines() if line.startswith("\tdep")]
        assert "google.golang.org/grpc" in modules
        for module in modules:
            assert any(file.name.startswith("LICENSE") and file.read_bytes() for file in (texts / module).iterdir()), module
        assert (texts / "go/LICENSE").exists() == Path(run("go", "env", "GOROOT").strip(), "LICENSE").exists()


@pytest.mark.long
def test_installing_changes_no_package(tmp_path: Path) -> None:
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path)
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", tmp_path / "bin" / "python")
    run(*pip, "install", "protobuf==5.29.6")  # an engine may pin an old version
    before = set(run(*pip, "freeze").splitlines())
    run(*pip, "install", wheel)
    after = set(run(*pip, "freeze").splitlines())
    assert before - after == set()
    assert [line.split()[0] for line in after - before] == ["kvferry"]

    program = tmp_path / "bin" / "kvferry"
    assert run(program, "version").startswith("kvferry 0.")
    wrong = subprocess.run([program, "check"], capture_output=True, text=True)
    assert wrong.returncode != 0
    assert wrong.stderr.startswith("kvferry: ")
    report = run(tmp_path / "bin" / "python", "-m", "kvferry.selftest")
    assert "Every byte is where it belongs." in report


@pytest.mark.long
def test_the_selftest_passes_with_a_ring(short_path: Path) -> None:
    report = run(sys.executable, "-m", "kvferry.selftest", "--device", "cpu", TMPDIR=str(short_path), KVFERRY_RING_MIB="32")
    assert "ring by shm: every byte is right; " in report and "ring by tcp: every byte is right; " in report
    assert (
        "ring by shm through an outbox: every byte is right; " in report and "ring by shm through an outbox without checksums, " in report
    )
    assert "ring by verbs: every byte is right; " in report or "ring by verbs: not available: provider verbs" in report
    assert "ring by tcp, alone: " in report and "tcp between host memory " in report
    assert "Every byte is where it belongs." in report


def test_the_example_runs(short_path: Path) -> None:
    example = Path(__file__).parents[2] / "examples" / "tensor.py"
    output = run(sys.executable, example, TMPDIR=str(short_path))
    assert "mean of its pages: 1.5 2.5" in output


MESSAGES = """
import google.protobuf
from kvferry.client import encoding
from kvferry.description import Component, Model, Rank, Size
from kvferry.client.messages import ToEngine, ToNode
model = Model("m", [Component("k", range(3), 2, 64, "bf16")], facts={"rope": "1"})
message = encoding.attach("prefill", "p", model, [], "test", Rank(tp=1), Size(tp=2), "copies", ["a:1"], 3, True, False)[0]
assert ToNode.FromString(message.SerializeToString()).attach.model.components[0].layers[2] == 2
assert ToNode.FromString(encoding.abort(1 << 63, "x").SerializeToString()).abort.handle == 1 << 63
assert ToEngine.FromString(ToEngine(attached={"held": [{"handle": 5}]}).SerializeToString()).attached.held[0].handle == 5
print(google.protobuf.__version__)
"""


@pytest.mark.parametrize("version", sorted(path.name for path in protobufs.glob("*")))
@pytest.mark.slow
def test_messages_work_with_each_protobuf_version(version: str) -> None:
    assert run(sys.executable, "-c", MESSAGES, PYTHONPATH=str(protobufs / version)).strip() == version


def test_the_command_starts_from_a_path_with_a_space_and_becomes_the_program(tmp_path: Path) -> None:
    folder = tmp_path / "My Projects"
    run(sys.executable, "-m", "venv", "--without-pip", folder)
    run(sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", folder / "bin" / "python", "install", "--no-deps", wheel)
    assert run(folder / "bin" / "kvferry", "version").startswith("kvferry ")  # without protobuf, so the package is not imported
    (program,) = folder.glob("lib/*/site-packages/kvferry/bin/kvferry")
    program.write_text("#!/bin/sh\necho $PPID\n")
    assert int(run(folder / "bin" / "kvferry")) == os.getpid()
