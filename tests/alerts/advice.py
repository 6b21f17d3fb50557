"""Follows the advice of docs/troubleshooting.md. Each function has the name of a fault, and runs while the fault's alerts fire.

`c.end_fault` ends a fault that is repeated, as an operator does by mending the router or the server that causes it.
"""

import logging.handlers
import signal

from cluster import PAGES, attach, until
from faults import unfilter

from kvferry import Rank, Size, State
from kvferry.plugin import drought

FULL_LINK = "the link is too slow"


def _await_service(c):
    until(lambda: c.request(limit=5).state is State.COMPLETE, 90)


def killed_node(c):
    c.shows("members", "killed_node-d dead")
    c.d.start()  # its engine attaches by itself
    _await_service(c)


def killed_server(c):
    c.shows("engines", "doomed/tp0 decode lost", "since")
    c.shows("preflight", "lost", codes=[2])
    c.server("doomed")
    c.shows("preflight")


def last_decode_server_stops(c):
    c.shows("pairs", "No pairs")
    c.decode = attach(c.d.socket, "decode", "d")
    c.await_pair("d")


def cards_cut_off(c):
    c.shows("pairs", "ready tcp", "not verbs", "connection refused")
    unfilter("cards")


def frozen_server(c):
    c.shows("engines", "frozen/tp0 decode silent")
    c.frozen.send_signal(signal.SIGCONT)


def blocked_logger(c):
    profile = f"profile goroutine {c.folder}/stuck.pprof"
    c.shows(profile, node=c.d, codes=[1])
    c.d.reader.send_signal(signal.SIGCONT)
    c.shows(profile, "Saved", node=c.d)
    _await_service(c)


def unlike_prompts(c):
    c.end_fault()
    c.shows("rooms --failed", "class mismatch: the prompts differ")
    lines = logging.handlers.BufferingHandler(10)
    drought.log = logging.Logger("decode")
    drought.log.addHandler(lines)
    plug_in = drought.Drought()
    for _ in range(3):
        plug_in.count(c.request(hash=b"b"))
    line = lines.buffer[0].getMessage()
    assert "NO KV CACHE ARRIVES" in line and "the same weights" in line, line


def prefill_restarts_during_requests(c):
    assert FULL_LINK not in c.shows("rooms --failed", "class peer", "p(dp 0")
    c.end_fault()
    c.shows("preflight")


def full_link(c):
    """The remedy is to send fewer requests at once. The link stays as slow as it is."""
    c.shows("rooms --failed", FULL_LINK, codes=[0, 3])  # decode's answer may be too late, because it shares the link
    c.end_fault()
    until(lambda: all(room.quiet for rooms in c.rooms.values() for room in rooms))


def router_forgets_decode(c):
    c.shows("rooms --failed", "class late: decode did not ask")
    c.end_fault()


def pool_full_of_caches_that_nobody_fetches(c):
    c.shows("rooms --failed", "no decode engine has asked for the request")
    c.end_fault()
    rooms = [c.send(pages=(page,), limit=3) for page in range(PAGES)]
    c.shows("pages", "waits for a decode engine to ask")
    until(lambda: all(room.quiet for room in rooms))


def engine_writes_into_granted_pages(c):
    c.shows("rooms --failed", "component k from p/tp0 arrived changed at d/tp0, by mapped")


def rank_never_starts(c):
    c.shows("pairs", "1 of 2 decode engines")
    c.other_half = attach(c.d.socket, "decode", "half", size=Size(dp=2), rank=Rank(dp=1))


def data_port_closed(c):
    assert FULL_LINK not in c.shows("rooms --failed")
    c.shows("pairs", "link from data_port_closed-")
    unfilter("data")
    _await_service(c)


def sender_stopped_in_a_copy(c):
    c.shows("pages", "quarantine", "sender_stopped_in_a_copy-p", node=c.d)
    c.p.process.send_signal(signal.SIGCONT)
    until(lambda: c.quarantined.quiet)
    _await_service(c)


def data_connections_reset(c):
    c.shows("events", "link down", "peer=data_connections_reset-")
    c.end_fault()


def gossip_port_closed(c):
    unfilter("gossip")
    _await_service(c)


def health_check_at_the_data_port(c):
    assert FULL_LINK not in c.shows("rooms --failed")
    c.end_fault()


def engine_reports_more_tokens_than_the_prompt_has(c):
    c.shows("rooms --failed", "class bug")
    c.shows(f"room {c.broken.number}", "bad-chunk")


def log_not_read(c):
    c.p.reader.send_signal(signal.SIGCONT)
