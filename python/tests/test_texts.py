"""What operators and clients read: names, causes, and the log."""

from __future__ import annotations

import logging
import multiprocessing
import re
import socket
import sys
import uuid
from types import SimpleNamespace

import pytest

from conftest import MODEL, TOKENS, Side, until
from kvferry import Cause, Model, Pages, Prefill
from kvferry.limits import NAME_BYTES, VLLM_SHORTAGE_SECONDS, VLLM_SHORTAGE_WARNING_SECONDS
from kvferry.sglang.causes import for_client
from kvferry.vllm import host
from kvferry.vllm.params import instance_of
from test_vllm_scheduler import TO_PREFILL, Server

ODD = "a\nFORGED\r\x1b[31m\x07\x7f\x9b\u202e\u2028é"
ESCAPED = r"a\nFORGED\r\x1b[31m\x07\x7f\x9b\u202e\u2028é"


def test_a_peers_text_is_escaped_in_the_log_and_in_a_cause(own_pair, caplog):
    pair = own_pair
    caplog.set_level(logging.INFO, "kvferry")
    with Side(pair.nodes[0], "prefill", "odd", model=Model(MODEL.id, MODEL.components, facts={"rope": ODD})).engine:
        until(lambda: any("FORGED" in line for line in caplog.messages))
    sent = pair.prefill.engine.open(number := next(pair.numbers), length=TOKENS)
    pair.decode.engine.decline(number, Prefill("prefill"), ODD)
    assert sent.wait(30) and ESCAPED in str(sent.cause) and repr(sent).isprintable()
    logging.getLogger("kvferry").warning("request %s: 100%%", ODD)
    assert caplog.messages[-1] == f"request {ESCAPED}: 100%" and all(line.isprintable() for line in caplog.messages)


P, D = "gpu-1_0.0.0.0_30000", "10.0.0.2_5000"
AT_P, AT_D, NODE = f"{P}(dp 0 pp 0 cp 0 tp 3)#1a2b3f93", f"{D}(dp 1 pp 0 cp 0 tp 0)#1a2b3f94", f"{P}#1a2b3f933ad3cc01"
KEY = "this node contacts no address from a request: give all servers the same KVFERRY_GOSSIP_KEY_FILE"


@pytest.mark.parametrize(
    ("kind", "text", "want"),
    [
        ("aborted", "decode dropped the request", "decode dropped the request"),
        ("declined", f"refused by prefill with status 400: {ODD}", f"refused by prefill with status 400: {ESCAPED}"),
        ("declined", f"there is no KVFerry node at /tmp/kvferry-0/{P}.sock: gone", "there is no KVFerry node: gone"),
        ("aborted", "prefill at [fd00::1]:80 did not compute its cache again", "prefill did not compute its cache again"),
        ("protocol", "room 7 was used before: a room number is used once", "room 7 was used before: a room number is used once"),
        ("protocol", f"prefill dp rank is 2, instance {P} has dp size 2", "prefill dp rank is 2, prefill has dp size 2"),
        ("peer-lost", f"node {NODE}: this node leaves", "a server has stopped or restarted, or cannot be reached"),
        ("a-later-kind", f"writer {AT_P} is odd", "the cache was not transferred"),
        (
            "expired",
            f"the request names address gpu-1:8998; paired instances: {P} (dp 0); {KEY}",
            f"the other server did not take part in time; {KEY}",
        ),
        (
            "not-paired",
            f"decode is not paired with the prefill server at gpu-1:8998: {KEY}",
            f"decode is not paired with the prefill server: {KEY}",
        ),
        ("not-paired", f"decode is not paired with prefill instance {P} at 10.0.0.1:8998: late", "decode is not paired with prefill: late"),
        (
            "not-paired",
            f"{P} and {D} do not work together: node {NODE} has no path to the cache of instance {D}",
            "prefill and decode do not work together: a node has no path to the cache of decode",
        ),
        ("corrupt", f"component v from {AT_P} arrived changed, by direct over verbs", "the cache arrived changed"),
        ("not-paired", "verbs: dial tcp 10.0.0.1:20003: refused", "verbs: dial tcp an address: refused"),
        (
            "prompt-differs",
            f"the weights differ: weights 01 at {AT_D}, 02 at {AT_P}",
            "the weights differ: weights 01 at decode, 02 at prefill",
        ),
    ],
)
def test_a_client_gets_the_cause_without_names(kind, text, want):
    assert for_client(Cause(kind, text, AT_D), D, "decode") == f"{want} [{kind}]"


def test_the_causes_of_real_nodes_reach_a_client_without_names(own_pair):
    pair = own_pair

    def cause_at_decode(name, length, **more):
        with Side(pair.nodes[0], "prefill", name, **more).engine as prefill:
            until(lambda: name in pair.decode.engine.pairs)
            prefill.open(number := next(pair.numbers), length=length)
            room = pair.decode.engine.receive(number, Prefill(name), length=TOKENS, pages=[Pages([0])])
            assert room.wait(30)
            return for_client(room.cause, "decode", "decode")

    differs = cause_at_decode("gpu-1_8100", 2 * TOKENS)
    assert re.fullmatch(r"the prompts differ: \d+ tokens at prefill, \d+ at decode \[prompt-differs]", differs), differs
    misfit = cause_at_decode("gpu-2_8100", TOKENS, model=Model("other", MODEL.components))
    assert misfit.startswith("prefill and decode do not work together: ") and "other" in misfit and "gpu-2" not in misfit, misfit


DRAWN = "1b9d6bcd-bbfd-4b2d-9b5d-ab8dfbbd4bed"


@pytest.mark.parametrize(
    ("command", "present", "want"),
    [
        ("vllm serve m", DRAWN, "gpu-3_8000_1b9d6bcd"),
        ("vllm serve m --host 0.0.0.0 --port=8100", DRAWN, "gpu-3_8100_1b9d6bcd"),
        ("vllm serve m --headless", DRAWN, "gpu-3_1b9d6bcd"),
        ("/x/dynamo/vllm/__main__.py --model m", DRAWN, "gpu-3_1b9d6bcd"),
        ("vllm serve m", "mine", "mine"),
        ("vllm serve m", f"{DRAWN}_dp1", f"{DRAWN}_dp1"),
        (f'vllm serve m --kv-transfer-config {{"engine_id":"{DRAWN}"}}', DRAWN, DRAWN),
        ("vllm serve m --config /nonexistent.yaml", DRAWN, DRAWN),
        ("evaluate.py", DRAWN, DRAWN),
    ],
)
def test_a_vllm_server_is_named_after_its_host_unless_the_user_names_it(command, present, want, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu-3")
    assert host.engine_id(present, command.split()) == want
    assert host.engine_id(want, command.split()) == want, "vLLM builds its configuration several times"


@pytest.mark.parametrize("hostname", ["gpu-3", "p" * 63])
def test_vllm_servers_at_one_host_name_and_port_differ(hostname, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: hostname)
    names = {instance_of(host.engine_id(str(uuid.uuid4()), ["vllm", "serve"]) + "_dp7") for _ in range(8)}
    assert len(names) == 8 and all(name.startswith(hostname[:40]) and name.endswith("_dp7") and len(name) <= NAME_BYTES for name in names)


def test_a_worker_does_not_name_its_server(monkeypatch):
    config = SimpleNamespace(kv_transfer_config=SimpleNamespace(engine_id=DRAWN))
    monkeypatch.setattr(sys, "argv", ["vllm", "serve"])
    monkeypatch.setattr(multiprocessing, "parent_process", object)
    host.name_server(config)
    assert config.kv_transfer_config.engine_id == DRAWN


def test_prefill_says_that_it_waits_for_space(caplog):
    server = Server()
    server.schedule(kept := server.new("kept", 8, TO_PREFILL))
    server.finish(kept)
    waiting = server.new("waiting", 8, TO_PREFILL)

    def warnings_after(seconds):
        server.now += seconds
        server.scheduler.match("waiting", 0)  # and vLLM finds no blocks
        server.step()
        return caplog.text.count("prefill has waited for space")

    assert [warnings_after(seconds) for seconds in (0, VLLM_SHORTAGE_SECONDS - 1, 1, 1, VLLM_SHORTAGE_WARNING_SECONDS)] == [0, 0, 1, 1, 2]
    server.schedule(waiting)
    assert warnings_after(VLLM_SHORTAGE_WARNING_SECONDS) == 2, "a request has begun"
