"""A server whose checkpoint is replaced while it starts does not serve, and every other server starts."""

from __future__ import annotations

import copy
import pickle
import shutil
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from kvferry import limits
from kvferry.plugin import checkpoint, objects, weights
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.plugin.weights import Weights
from kvferry.sglang import startup, updates
from kvferry.vllm import loading, usage
from kvferry.vllm.scheduler.updates import Checkpoint, Updates
from test_sglang_updates import Server, load
from test_weights import save, tensors

REMEDY = "has changed while this server started: .* the link's target, .* --served-model-name"


class SGLang:
    """Makes the calls of a launcher, and then those of a scheduler, which gets a copy of the launcher's settings."""

    def __init__(self, path: object, load_format: str = "auto") -> None:
        self.settings = SimpleNamespace(model_path=str(path), load_format=load_format, revision=None, download_dir=None, weight_version="")
        self.settings.disaggregation_transfer_backend = "kvferry"
        self.launch()

    def launch(self) -> None:
        modules = {"sglang.srt.arg_groups.model_override_base": SimpleNamespace(resolving_view=lambda arguments: arguments)}
        with (
            mock.patch.dict(sys.modules, modules),
            mock.patch.multiple(startup, features=mock.Mock(), flags=mock.Mock(), twins=mock.Mock(), usage=mock.Mock()),
        ):
            startup.check(lambda _: None, self.settings)

    def loaded(self) -> Weights:
        return updates.at_start(pickle.loads(pickle.dumps(self.settings)), self.settings.model_path)


class Vllm:
    """Does the same for vLLM, which asks for the connector's class whenever it builds a configuration."""

    def __init__(self, path: object, load_format: str = "auto", runner_type: str = "generate") -> None:
        model = SimpleNamespace(model=str(path), model_weights="", revision=None, runner_type=runner_type)
        model.hf_config_path, model.enable_sleep_mode = None, False
        load = SimpleNamespace(download_dir=None, load_format=load_format)
        self.settings = SimpleNamespace(model_config=model, load_config=load, weight_transfer_config=None)
        self.build(self.settings)

    @staticmethod
    def build(config: Any) -> None:
        others = {name: mock.Mock() for name in ("_loaded", "_check_ray", "features", "setup", "usage", "host")}
        others["usage"].switch = usage.switch if "vllm.envs" in sys.modules else lambda *_: ""
        with mock.patch.multiple(loading, caller=lambda _: config, **others):
            loading.connector_class()

    def updates(self) -> Updates:
        return Updates(Checkpoint.of(pickle.loads(pickle.dumps(self.settings))))

    def loaded(self) -> Weights:
        return self.updates().weights


Engine = type[SGLang] | type[Vllm]
in_both = pytest.mark.parametrize("engine", [SGLang, Vllm])


@pytest.fixture
def latest(tmp_path: Path) -> Path:
    """A link to a checkpoint."""
    link = tmp_path / "latest"
    link.symlink_to(save(tmp_path / "first", tensors()))
    return link


def move_link(latest: Path, seed: int) -> None:
    latest.unlink()
    latest.symlink_to(save(latest.with_name(f"step-{seed}"), tensors(seed), files=2))


def write_in_place(latest: Path, seed: int) -> None:
    save(latest, tensors(seed))


def swap_folders(latest: Path, seed: int) -> None:
    folder = latest.resolve()
    folder.rename(folder.with_name("old"))
    save(folder, tensors(seed))


@in_both
@pytest.mark.parametrize("publish", [move_link, write_in_place, swap_folders])
def test_other_weights_stop_a_start(engine: Engine, publish: Callable[[Path, int], None], latest: Path) -> None:
    server = engine(latest)
    publish(latest, 1)
    with pytest.raises(UnsupportedError, match=REMEDY):
        server.loaded()


@in_both
@pytest.mark.parametrize("publish", [lambda *_: None, move_link, write_in_place, swap_folders])
def test_the_same_weights_start_even_in_new_files(engine: Engine, publish: Callable[[Path, int], None], latest: Path) -> None:
    server, files = engine(latest), weights.of_files(str(latest))
    publish(latest, 0)
    assert server.loaded().files == files


@in_both
def test_a_checkpoint_of_one_file_is_compared_too(engine: Engine, latest: Path) -> None:
    server = engine(latest / "model-0.safetensors")
    write_in_place(latest, 1)
    with pytest.raises(UnsupportedError, match=REMEDY):
        server.loaded()


@in_both
def test_a_start_from_the_target_of_the_link_serves(engine: Engine, latest: Path) -> None:
    server, files = engine(latest.resolve()), weights.of_files(str(latest))
    move_link(latest, 1)
    assert server.loaded().files == files


@in_both
@pytest.mark.parametrize("name", ["lab/model", "s3://bucket/model"])
def test_the_engine_may_download_newer_files(engine: Engine, name: str, latest: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(weights, "_downloaded", lambda *_: latest)
    monkeypatch.setattr(objects, "sample", lambda _: "a sample")
    server = engine(name)
    move_link(latest, 1)
    assert server.loaded().files == (f"name {name}" if ":" in name else weights.of_files(str(latest)))


@in_both
def test_a_folder_may_get_its_weights_during_the_start(engine: Engine, tmp_path: Path) -> None:
    server = engine(tmp_path)
    assert weights.of_files(save(tmp_path, tensors())) == server.loaded().files


@in_both
def test_files_may_be_deleted_after_loading(engine: Engine, latest: Path) -> None:
    server = engine(latest)
    shutil.rmtree(latest.resolve())
    assert not weights.is_fingerprint(server.loaded().files)


def test_sglang_may_load_from_another_place_than_its_flag_names(latest: Path, tmp_path: Path) -> None:
    server, source = SGLang(latest), save(tmp_path / "other", tensors(1))
    assert updates.at_start(server.settings, source).files == weights.of_files(source)


@in_both
@pytest.mark.parametrize(("load_format", "declared"), [("dummy", ""), ("auto", "mine")])
def test_files_that_identify_nothing_may_change(
    engine: Engine, load_format: str, declared: str, latest: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVFERRY_WEIGHTS", declared)
    with mock.patch.object(checkpoint, "fingerprint", wraps=checkpoint.fingerprint) as fingerprint:
        server = engine(latest, load_format)
    fingerprint.assert_not_called()
    move_link(latest, 1)
    assert server.loaded() == engine(latest, load_format).loaded()


@in_both
def test_a_launcher_starts_a_server_after_each_change(engine: Engine, latest: Path) -> None:
    for seed in 1, 2, 3:
        server = engine(latest)
        assert server.loaded().files == weights.of_files(str(latest))
        move_link(latest, seed)


def test_sglang_launches_the_same_arguments_again(latest: Path) -> None:
    server = SGLang(latest)
    move_link(latest, 1)
    server.launch()
    assert server.loaded().files == weights.of_files(str(latest))


@in_both
def test_a_second_server_in_the_process_hides_no_change(engine: Engine, latest: Path) -> None:
    first = engine(latest)
    move_link(latest, 1)
    assert engine(latest).loaded().files == weights.of_files(str(latest))
    with pytest.raises(UnsupportedError, match=REMEDY):
        first.loaded()


@pytest.mark.parametrize(
    "build",
    [
        lambda server, _: server.build(server.settings),
        lambda server, _: server.build(copy.copy(server.settings)),
        lambda server, _: server.build(copy.deepcopy(server.settings)),
        lambda server, _: server.build(SimpleNamespace(model_config=None)),
        lambda _, latest: Vllm(latest, runner_type="draft"),
    ],
    ids=["again", "copy", "deep copy", "no model", "draft"],
)
def test_further_configurations_of_vllm_read_nothing_and_hide_no_change(build: Callable[[Vllm, Path], object], latest: Path) -> None:
    server = Vllm(latest)
    move_link(latest, 1)
    with mock.patch.object(checkpoint, "fingerprint") as fingerprint:
        build(server, latest)
    fingerprint.assert_not_called()
    with pytest.raises(UnsupportedError, match=REMEDY):
        server.loaded()


def test_vllm_updates_from_the_same_path_and_then_adds_a_rank(latest: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    server = Vllm(latest)
    running = server.updates()
    move_link(latest, 1)
    running.note("reload_weights")
    monkeypatch.setenv("VLLM_ELASTIC_EP_SCALE_UP_LAUNCH", "1")
    assert running.weights.files == server.loaded().files == weights.of_files(str(latest))


def test_sglang_updates_from_the_same_path(latest: Path) -> None:
    launched, running = SGLang(latest), Server()
    running.manager.server_args, running.manager.weights = launched.settings, launched.loaded()
    move_link(latest, 1)
    load(running, str(latest))
    assert running.manager.weights.files == weights.of_files(str(latest))


@in_both
def test_a_slow_first_look_warns_and_the_server_starts(
    engine: Engine, latest: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "FIRST_LOOK_SECONDS", 0.01)
    disk = threading.Event()
    with mock.patch.object(checkpoint, "fingerprint", lambda _: str(disk.wait(60))):
        server = engine(latest)
    disk.set()
    assert sum("cannot tell whether it is replaced" in line for line in caplog.messages) == 1
    assert server.loaded().files == weights.of_files(str(latest))
