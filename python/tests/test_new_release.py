"""What `scripts/engines ENGINE --new` takes, and what it ends with."""

import dataclasses
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

ROOT = Path(__file__).parents[2]
sys.path.append(str(ROOT / "scripts"))

from engines import new_release  # noqa: E402
from engines.report import Outcome, Report  # noqa: E402
from engines.table import Check  # noqa: E402

CONTRIBUTING = (ROOT / "CONTRIBUTING.md").read_text()
WHOLE = new_release.Names("SGLang 9.0", False, True, ["every server", "drafts"], {}, [])
PASSED = {name: Outcome("passed", f"{name} is fine") for name in ("names", "llama", "recipes")}


def remaining(engine, names):
    text = new_release.summary(engine, names, PASSED, CONTRIBUTING).partition("steps:")[2]
    return "".join(re.findall(r"^  (\d)\. ", text, re.MULTILINE))


@pytest.mark.parametrize(
    ("engine", "change", "want"),
    [
        ("sglang", {}, "245678"),
        ("vllm", {}, "2345678"),
        ("sglang", {"is_tested": True}, "25678"),
        ("sglang", {"new": ["Sender.close"]}, "1245678"),
        ("sglang", {"is_tested": True, "refused": {"drafts": ["a.b"]}}, "1245678"),
    ],
)
def test_only_the_steps_remain_that_the_run_has_not_found_done(engine, change, want):
    assert remaining(engine, dataclasses.replace(WHOLE, **change)) == want


def test_the_summary_has_each_missing_name_and_the_cause_of_each_failure():
    names = dataclasses.replace(WHOLE, refused={"windows: servers that use it are refused": ["a.b", "a.c"]}, new=["Sender.close"])
    logged = "\n2027-01-09T22:27:39.774Z\tinfo\tnode stopped" * 99
    outcomes = PASSED | {"names": Outcome("failed", "windows"), "recipes": Outcome("failed", "noise\n" * 99 + "v4.1: no pair" + logged)}
    text = new_release.summary("sglang", names, outcomes, CONTRIBUTING)
    assert "Works:\n  names: 2 of 3 features have all of theirs\n  llama: llama is fine\nIs refused:" in text
    assert "  windows: servers that use it are refused\n    lacks a.b\n    lacks a.c\nFails:\n  recipes:\n" in text
    assert "v4.1: no pair" in text and text.count("noise") < 20 and "KVFerry:\n  Sender.close\n" in text


def test_an_engine_that_cannot_be_imported_is_not_said_to_work(monkeypatch):
    def program(*arguments):
        raise AssertionError("No module named 'absent'")

    monkeypatch.delenv("KVFERRY_TEST_RESULTS", raising=False)
    trial, report = new_release.Trial("sglang"), Report()
    for check in trial.checks([Check(name, lambda lab: "is fine") for name in ("recipes", "llama", "other")]):
        report.run(check.name, lambda check=check: check.run(SimpleNamespace(program=program)), str)
    text = new_release.summary("sglang", trial.names, report.outcomes, CONTRIBUTING)
    assert "Works: nothing\nIs refused:\n  unknown" in text and "'absent'" in text and "llama: no server starts" in text
    assert report.finish() == 1 and remaining("sglang", None) == "1245678"


@pytest.mark.parametrize(("package", "given"), [("clone/python/sglang", "clone"), ("site/sglang", "site"), ("site/sglang", "site/sglang")])
def test_a_source_folder_gives_only_its_package_and_no_tested_version(tmp_path, monkeypatch, package, given):
    (tmp_path / package).mkdir(parents=True)
    (tmp_path / package / "__init__.py").write_text("from importlib.metadata import version\n__version__ = version('sglang')")
    (tmp_path / package).with_name("engines.py").touch()
    (tmp_path / "scratch").mkdir()
    monkeypatch.chdir(tmp_path)
    release = new_release.provide("sglang", given, (), tmp_path / "scratch")
    code = "import importlib.util, sglang; print(sglang.__version__, importlib.util.find_spec('engines'))"
    printed = subprocess.check_output([sys.executable, "-c", code], env={"PYTHONPATH": ":".join(map(str, release.path))}, text=True)
    assert printed.split() == [new_release.SOURCE_VERSION, "None"]


@pytest.mark.parametrize("given", ["", "latest", "v1.0.2", "1.0 --index-url x"])
def test_anything_else_is_refused_before_it_is_installed(tmp_path, monkeypatch, given):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(new_release.Failure, match=r"--new: got .*, want a version such as 1\.2\.3, or a folder"):
        new_release.provide("sglang", given, (), tmp_path)


def test_a_release_gets_the_packages_that_only_it_requires(tmp_path, monkeypatch):
    common = ["kernels>=1", "pytest"]
    more = ["Kernels>=2", "fresh==2", "packaging", "optional; extra == 'all'", "elsewhere; sys_platform == 'win32'"]
    for version, required in ("1.0", common), ("2.0", common + more):
        record = tmp_path / f"sglang=={version}" / f"sglang-{version}.dist-info"
        record.mkdir(parents=True)
        (record / "METADATA").write_text("\nRequires-Dist: ".join([f"Name: sglang\nVersion: {version}", *required]))
    monkeypatch.setattr(new_release.environment, "overlay", lambda requirements: [tmp_path / one for one in requirements])
    release = new_release.provide("sglang", "2.0", ["sglang==1.0"], tmp_path)
    assert [folder.name for folder in release.path] == ["sglang==2.0", "fresh==2", "sglang==1.0"]
