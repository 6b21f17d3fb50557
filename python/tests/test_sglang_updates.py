"""The hooks on SGLang's updates of the weights, where updates fail, come in parts or come during a pause."""

import contextlib
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvferry.plugin.unsupported import UnsupportedError
from kvferry.plugin.weights import Weights
from kvferry.sglang import guard, updates
from kvferry.sglang.cache import cells
from test_weights import save, tensors


class Server:
    def __init__(self, has_store=False):
        self.failures = []
        self.manager = SimpleNamespace(
            weights=Weights("files a", "default"), session=None, is_paused_in_place=False, fail_all=self.failures.append
        )
        self.manager.speaks_for_store = lambda: has_store
        self.scheduler = SimpleNamespace(kvferry=self.manager)

    def part(self, ok, version):
        load = lambda updater, _: ok and updates.succeeded(lambda *_: None, updater)  # noqa: E731
        updates.from_memory(load, self, SimpleNamespace(weight_version=version, selector="all"))

    def series(self, parts, version=None, ends=True):
        updates.begin_session(lambda *_: SimpleNamespace(success=True), self, SimpleNamespace(selector="all"))
        for ok in parts:
            self.part(ok, version)
        updates.end_session(lambda *_: SimpleNamespace(success=ends), self, None)

    def unknown(self, ok):
        guard._count(lambda _: SimpleNamespace(success=ok), self.scheduler, None)

    def control(self, calls):
        for call in calls.split():
            hook = updates.resume if call == "continue" else updates.pause
            hook(lambda *_: None, self.scheduler, SimpleNamespace(mode=call))

    def key(self, key, adapter):
        request = SimpleNamespace(extra_key=key, lora_id=adapter)
        for hook in (updates.name_request, updates.queue_request):
            hook(lambda *_, **__: None, self.scheduler, request)
        return request.extra_key


def same(a, b):
    return a.manager.weights.identity == b.manager.weights.identity


@pytest.mark.parametrize("has_store", [False, True])
@pytest.mark.parametrize(
    "update",
    [
        lambda server: server.part(True, None),
        lambda server: server.series([]),
        lambda server: server.unknown(True),
        lambda server: updates.relabel(lambda *_: None, server.scheduler, SimpleNamespace(new_version="v2")),
    ],
)
def test_the_first_update_beside_a_store_warns(update, has_store, caplog):
    updates._warn_of_store.cache_clear()
    server = Server(has_store)
    for _ in range(2):
        update(server)
        assert sum("clear the store" in line for line in caplog.messages) == has_store


@pytest.mark.parametrize("version", [None, "v5"])
@pytest.mark.parametrize("parts", [(False, True), (True, False), (False, False)])
def test_a_failed_part_sets_a_server_apart_until_a_whole_update(parts, version):
    good, bad, worse = Server(), Server(), Server()
    good.series([True, True], version)
    for server in (bad, worse):
        server.series(parts, version)
    assert not same(good, bad)
    assert not same(bad, worse)
    for server in (good, bad):
        server.series([True, True], version)
    assert same(good, bad)


SUCCESSES = {
    "whole": lambda server: server.part(ok=True, version=None),
    "series": lambda server: server.series([True, True]),
    "by RDMA": lambda server: server.series([]),
    "version": lambda server: updates.relabel(lambda *_: None, server.scheduler, SimpleNamespace(new_version="v2")),
    "unknown": lambda server: server.unknown(ok=True),
}
FAILURES = {
    "failed whole": lambda server: server.part(ok=False, version=None),
    "failed part": lambda server: server.series([False, True]),
    "failed end": lambda server: server.series([True], ends=False),
    "failed unknown": lambda server: server.unknown(ok=False),
}


@pytest.mark.parametrize("calls", ["", "in_place", "retract", "in_place continue", "in_place retract", "retract continue in_place"])
@pytest.mark.parametrize("update", SUCCESSES | FAILURES)
def test_the_queue_outlives_only_an_update_that_succeeds_in_place(calls, update):
    server = Server()
    server.control(calls)
    (SUCCESSES | FAILURES)[update](server)
    assert (not server.failures) == (calls.endswith("in_place") and update in SUCCESSES)
    assert not same(server, Server())
    assert server.key("tenant", None) != "tenant"


def test_a_series_whose_end_fails_is_a_failure():
    good, bad = Server(), Server()
    good.series([True], "v5")
    bad.series([True], "v5", ends=False)
    assert not same(good, bad)


@pytest.mark.parametrize(("key", "adapter"), [(None, None), ("tenant", None), ("tenant" + "f" * 32, "f" * 32)])
def test_each_update_gives_requests_a_new_key_that_still_ends_with_the_adapter(key, adapter):
    server, keys = Server(), []
    for _ in range(3):
        keys.append(server.key(key, adapter))
        server.series([True], "v5")
    assert keys[0] == key
    assert len(set(keys)) == 3
    assert all(updates.without_namespace(each) == (key or "") and (each or "").endswith(adapter or "") for each in keys)


def test_a_new_version_alone_counts_as_an_update():
    """A trainer may write the weights without SGLang, and then only set the version."""
    server, failed = Server(), []
    server.manager.fail_all = failed.append
    for version, is_update in (("default", False), ("v2", True), ("v2", False), ("v3", True)):
        key = server.key("tenant", None)
        failed.clear()
        updates.relabel(lambda *_: None, server.scheduler, SimpleNamespace(new_version=version))
        assert (server.key("tenant", None) != key, bool(failed)) == (is_update, is_update), version


def started(load_format: str, folder: str) -> Server:
    server = Server()
    server.manager.server_args = SimpleNamespace(load_format=load_format, revision=None, download_dir=None, weight_version="default")
    server.manager.weights = updates.at_start(server.manager.server_args, folder)
    return server


def load(server: Server, folder: str) -> None:
    request = SimpleNamespace(model_path=folder, weight_version=None)
    updates.from_disk(lambda updater, _: updates.succeeded(lambda *_: None, updater), server, request)


@pytest.fixture
def folder(tmp_path: Path) -> str:
    return save(tmp_path, tensors())


def test_dummy_weights_equal_only_dummy_weights(folder: str) -> None:
    assert not same(started("dummy", folder), started("auto", folder))
    assert same(started("dummy", folder), started("dummy", folder))
    assert same(started("safetensors", folder), started("auto", folder))


def test_a_declared_name_also_stands_for_dummy_weights(folder: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVFERRY_WEIGHTS", "mine")
    assert same(started("dummy", folder), started("auto", folder))


def test_a_dummy_server_that_has_loaded_the_files_equals_one_that_started_from_them(folder: str) -> None:
    server = started("dummy", folder)
    load(server, folder)
    assert same(server, started("auto", folder))
    assert not same(server, started("dummy", folder))


@pytest.mark.parametrize("update", SUCCESSES | FAILURES)
def test_an_update_that_succeeds_makes_a_dummy_server_equal_to_a_real_one(update: str, folder: str) -> None:
    dummy, real = started("dummy", folder), started("auto", folder)
    for server in (dummy, real):
        (SUCCESSES | FAILURES)[update](server)
    assert same(dummy, real) == (update in SUCCESSES)


@pytest.mark.parametrize("width", [1, 3, 4, 16])
def test_a_row_whose_first_token_lies_among_our_cells_is_refused(width: int) -> None:
    buffers = SimpleNamespace(output_ids=SimpleNamespace(numpy=lambda: SimpleNamespace(shape=(8, width))))
    with pytest.raises(UnsupportedError, match=f"got {width} cells") if width < 4 else contextlib.nullcontext():
        cells.of(buffers)
