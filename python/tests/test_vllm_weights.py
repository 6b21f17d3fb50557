"""How the connector follows weights and adapters, without vLLM."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from kvferry.vllm.calls import Abort, Drop, Open
from kvferry.vllm.scheduler import adapters
from kvferry.vllm.scheduler.updates import Checkpoint, Updates
from test_vllm_scheduler import FROM, TO_PREFILL, WEIGHTS, Server

NEW = WEIGHTS.updated("files b")
TRANSFER = ("start_weight_update", "update_weights", "finish_weight_update")


def write(folder: Path, content: bytes) -> str:
    """Writes a checkpoint and returns its path."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "weights.bin").write_bytes(content)
    return str(folder)


def lora(path: str, name: str = "sql", number: int = 1, inplace: bool = False) -> Any:
    return SimpleNamespace(lora_name=name, lora_int_id=number, lora_path=path, load_inplace=inplace)


def hashed(server: Server, name: str, **fields: Any) -> bytes:
    """Returns the hash with which a new request opens its room."""
    made = server.new(name, 1, TO_PREFILL, **fields)
    server.schedule(made)
    (opened,) = (call for call in server.step() if isinstance(call, Open))
    server.finish(made)
    server.step()
    return opened.prompt.hash


def after(path: str, *methods: object) -> Updates:
    """Returns a server's weights after calls without arguments."""
    updates = Updates(Checkpoint(path))
    for method in methods:
        updates.note(method)
    return updates


def test_weights_are_compared_by_their_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first, copy, other = write(tmp_path / "a/m", b"a"), write(tmp_path / "copy", b"a"), write(tmp_path / "b/m", b"b")
    assert after(first).weights.identity == after(copy).weights.identity != after(other).weights.identity
    assert Updates(Checkpoint(first, load_format="dummy")).weights.identity != after(first).weights.identity
    monkeypatch.setenv("KVFERRY_WEIGHTS", "on purpose")
    assert after(first).weights.identity == after(other).weights.identity


@pytest.mark.parametrize(("load_format", "name", "warnings"), [("dummy", "dummy", 0), ("auto", "no/model", 1)])
def test_only_weights_that_are_loaded_warn_of_missing_files(
    caplog: pytest.LogCaptureFixture, load_format: str, name: str, warnings: int
) -> None:
    assert Updates(Checkpoint("no/model", load_format=load_format)).weights.files == f"name {name}", "other releases compare this text"
    assert sum("only the name of the weights" in line for line in caplog.messages) == warnings


def test_each_unknown_method_is_explained_once_and_counted_each_time(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    updates = after(write(tmp_path, b"a"), "monkey_patch_model", *["update_weights_from_ipc"] * 3, lambda worker: 1, lambda worker: 2)
    assert updates.weights.unlabelled == 6
    patch, update, function = (line for line in caplog.messages if "counts as an update" in line)
    assert "monkey_patch_model" in patch and "update_weights_from_ipc" in update and "function" in function


def test_a_reload_reads_the_files_again(tmp_path: Path) -> None:
    first, second = write(tmp_path / "a", b"a"), write(tmp_path / "b", b"b")
    updates = after(first)
    updates.note("reload_weights", kwargs={"weights_path": second})
    assert updates.weights.identity == after(second).weights.identity
    write(tmp_path / "b", b"c")
    updates.note("reload_weights")
    assert updates.weights.identity == after(second).weights.identity
    updates.note("update_config", [{"model_config": {"model": first}}])
    updates.note("reload_weights")
    assert updates.weights.identity == after(first).weights.identity
    updates.note("reload_weights", [[("name", "tensor")]])
    assert updates.weights.unlabelled == 1


def test_updates_without_files_are_counted_until_a_version_is_set(tmp_path: Path) -> None:
    path = write(tmp_path, b"a")
    in_two_parts = after(path, *TRANSFER[:2], *TRANSFER[1:])
    assert in_two_parts.weights.identity == after(path, *TRANSFER).weights.identity != after(path).weights.identity
    servers = [after(path, *TRANSFER, *TRANSFER), after(path, "update_from_trainer"), after(path, len, "apply_model", "load_model")]
    assert [server.weights.unlabelled for server in servers] == [2, 1, 3]
    for server in servers:
        server.label("7")
    assert len({server.weights.identity for server in servers}) == 1


@pytest.mark.parametrize("call", [("start_weight_update",), ("reset_weights",), ("sleep", [2]), ("reload_weights", (), None, False)])
def test_incomplete_weights_match_no_others(tmp_path: Path, call: Any) -> None:
    path = write(tmp_path, b"a")
    servers = [after(path), after(path)]
    for server in servers:
        server.note(*call)
        server.note("finish_weight_update", ok=False)
    assert len({server.weights.identity for server in (*servers, after(path))}) == 3
    servers[0].note("reload_weights")
    assert servers[0].weights.identity == after(path).weights.identity


def test_other_calls_leave_the_weights_alone(tmp_path: Path) -> None:
    path = write(tmp_path, b"a")
    updates = after(path, "synchronize_device", "liveness_probe", "start_draft_weight_update", *TRANSFER[1:], "wake_up")
    updates.note("sleep", [1])
    updates.note("start_weight_update", ok=False)
    assert updates.weights == after(path).weights
    updates.note("finish_weight_update")
    assert updates.weights.unlabelled == 1, "the transfer for the draft model has ended"


def test_a_waiting_request_gets_the_hash_of_the_new_weights() -> None:
    server, updated = Server(), Server()
    updated.scheduler.use(NEW)
    made = server.new("a", 1, FROM)
    server.scheduler.use(NEW)
    server.schedule(made)
    (receive,) = server.step()
    assert receive.prompt.hash == hashed(updated, "b") != hashed(Server(), "b")
    assert (server.owner.unloaded, server.owner.emptied) == ([], 1)


def test_an_update_drops_what_is_on_its_way() -> None:
    server, reason = Server(), "the weights were updated"
    kept, begun, loaded = server.new("kept", 11, TO_PREFILL), server.new("begun", 11, TO_PREFILL), server.new("loaded", 11, FROM)
    running = server.new("running", 11, FROM | {"remote_request_id": "other"})
    for made in (kept, begun, loaded, running):
        server.schedule(made)
    server.scheduler.allocate("running", 0, list)
    server.finish(kept)
    server.step(begun=0)
    server.scheduler.use(NEW)
    assert server.scheduler.take_calls() == [Abort(0, reason), Abort(1, reason), Drop("loaded", reason)]
    assert server.owner.unloaded == ["loaded"]
    server.scheduler.use(NEW)
    assert server.finish(begun), "decode asks for the room, and applies its policy to the failure"
    assert not begun.kept and not server.scheduler.has_calls, "some of its blocks are from the old weights"


def test_adapters_are_compared_by_content(tmp_path: Path) -> None:
    first, copy, other = write(tmp_path / "a/sql", b"a"), write(tmp_path / "copy", b"a"), write(tmp_path / "b/sql", b"b")
    hashes = [hashed(Server(), "r", lora_request=one) for one in (lora(first), lora(copy, "other", 2), lora(other), None)]
    assert hashes[0] == hashes[1] and len(set(hashes)) == 3


def test_an_adapter_is_read_when_the_workers_read_it(tmp_path: Path) -> None:
    server, path = Server(adapters=2), write(tmp_path / "a", b"a")
    held = server.scheduler.adapters
    with mock.patch.object(adapters, "of_adapter", wraps=vars(adapters)["of_adapter"]) as read:
        old = held.content(lora(path))
        write(tmp_path / "a", b"b")
        assert (held.content(lora(path)), read.call_count) == (old, 1)
        held.load(lora(path, inplace=True))
        new = held.content(lora(path))
        assert held.content(lora(path, inplace=True)) == new != old
        assert read.call_count == 2
    write(tmp_path / "a", b"longer")
    assert held.content(lora(path, inplace=True)) not in (old, new)
    write(tmp_path / "a", b"a")
    for number in (2, 3):  # these displace the first
        held.content(lora(path, str(number), number))
    assert held.content(lora(path)) == old
    write(tmp_path / "a", b"b")
    server.scheduler.use(NEW)
    assert held.content(lora(path)) != old


def test_unchanged_adapters_are_read_once_however_few_slots_there_are(tmp_path: Path) -> None:
    held = Server(adapters=2).scheduler.adapters
    loras = [lora(write(tmp_path / str(number), bytes([number])), str(number), number) for number in range(4)]
    with mock.patch.object(adapters, "of_adapter", wraps=vars(adapters)["of_adapter"]) as read:
        contents = [held.content(one) for one in loras * 15]
    assert (read.call_count, contents) == (4, contents[:4] * 15) and len(set(contents)) == 4


@pytest.mark.parametrize("change", ["in place", "replaced", "another folder"])
def test_changed_files_count_only_once_the_workers_have_dropped_the_adapter(tmp_path: Path, change: str) -> None:
    held, path = Server(adapters=2).scheduler.adapters, write(tmp_path / "a", b"a")
    old, file = held.content(lora(path)), Path(path, "weights.bin")
    times, other = file.stat(), write(tmp_path / "b", b"b")
    if change == "in place":
        write(tmp_path / "a", b"b")
    elif change == "replaced":
        Path(other, file.name).replace(file)
    os.utime(file, ns=(times.st_atime_ns, times.st_mtime_ns))  # as rsync does
    now = lora(other if change == "another folder" else path)
    assert held.content(now) == old, "the workers still have the old weights"
    held.remove(now.lora_int_id)
    assert held.content(now) != old


def test_a_fingerprint_that_has_failed_is_taken_again(tmp_path: Path) -> None:
    held, one = Server().scheduler.adapters, lora(write(tmp_path, b"a"))
    with mock.patch("kvferry.plugin.checkpoint.fingerprint", side_effect=OSError("the mount is stale")):
        failed = held.content(one)
    held.remove(one.lora_int_id)
    assert held.content(one) == Server().scheduler.adapters.content(one) != failed


def test_reloads_of_an_adapter_without_files_are_counted() -> None:
    held = Server().scheduler.adapters
    first = held.content(lora("/no/files"))
    held.load(lora("/no/files", inplace=True))
    assert held.content(lora("/no/files")) != first


def test_a_reloaded_adapter_drops_only_the_caches_of_its_requests(tmp_path: Path) -> None:
    server, path = Server(), write(tmp_path, b"a")
    server.schedule(server.new("with", 4, FROM, lora_request=lora(path)))
    server.schedule(server.new("without", 4, FROM | {"remote_request_id": "other"}))
    server.step()
    server.scheduler.adapters.load(lora(path, inplace=True))
    assert not server.scheduler.has_calls, "the content is the same"
    write(tmp_path, b"b")
    server.scheduler.adapters.load(lora(path, inplace=True))
    assert server.step() == [Drop("with", "the adapter sql was updated")]
    assert (server.owner.unloaded, server.owner.emptied) == (["with"], 1)


def test_a_call_that_fails_on_one_side_sets_that_side_apart(tmp_path: Path) -> None:
    path = write(tmp_path, b"a")
    good, bad = after(path, "load_my_weights"), after(path)
    bad.note("load_my_weights", ok=False)
    assert good.weights.identity != bad.weights.identity
    for method in TRANSFER:
        good.note(method)
        bad.note(method)
    assert good.weights.identity == bad.weights.identity


def test_a_reload_under_the_same_version_differs_from_the_weights_of_that_version(tmp_path: Path) -> None:
    trained, reloaded = (after(write(tmp_path, b"a"), *TRANSFER) for _ in range(2))
    for updates in (trained, reloaded):
        updates.label("v5")
    reloaded.note("reload_weights")
    reloaded.label("v5")
    assert trained.weights.identity != reloaded.weights.identity
