"""At least one fault for each alert. Each has a cluster of its own, and unless it lasts, it is repeated until its advice ends it."""

import contextlib
import os
import random
import signal
import socket
import subprocess
import time
from collections import namedtuple

from cluster import PAGES, TOKENS, attach, caches, until

from kvferry import Pages, Size, State

Fault = namedtuple("Fault", "action alerts once options")  # the options are those of its cluster
FAULTS = {}  # by the name of the action
FULL_LINK_ALERTS = "KVFerryTransfersFailing", "KVFerryLinkDead", "KVFerryNoCachesArrive", "KVFerryUnexpectedTraffic"


def fault(*alerts, once=False, **options):
    def register(function):
        FAULTS[function.__name__] = Fault(function, alerts, once, options)
        return function

    return register


def _filter(table, rule):
    """Adds a rule to the firewall of the test's own network namespace."""
    rules = f"table inet {table} {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}"
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)


def unfilter(table):
    subprocess.run(["nft", "delete", "table", "inet", table], check=True)


def _throttle(nodes, mbit):
    """Sends all packets between the nodes through one slow queue. HTTP and the other clusters pass beside it."""
    lines = ["qdisc add dev lo root handle 1: htb", f"class add dev lo parent 1: classid 1:1 htb rate {mbit}mbit burst 128k cburst 128k"]
    lines.append("qdisc add dev lo parent 1:1 bfifo limit 256k")
    ends = [f"{end} {node.port + offset}" for node in nodes for offset in range(3) for end in ("sport", "dport")]
    lines += [f"filter add dev lo parent 1: protocol ip prio 1 u32 match ip {end} 0xffff flowid 1:1" for end in ends]
    subprocess.run(["tc", "-batch", "-"], input="\n".join(lines) + "\n", text=True, check=True)


def _block_log(node):
    """Stops the reader of a node's log, and fills the pipe."""
    node.reader.send_signal(signal.SIGSTOP)
    with open(os.open(f"/proc/self/fd/{node.pipe}", os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as pipe:
        while pipe.write(b"\n"):
            pass


@fault("KVFerryNodeDown", once=True)
def killed_node(c):
    c.d.process.kill()


@fault("KVFerryServerLost", once=True)
def killed_server(c):
    c.server("doomed").kill()


@fault("KVFerryNoPartner", once=True)
def last_decode_server_stops(c):
    c.decode.close()


@fault("KVFerrySlowPath", once=True, cards=True)
def cards_cut_off(c):
    """Both nodes have a stand-in for RDMA, whose port the firewall then closes."""
    _filter("cards", f"tcp dport {{ {c.p.port + 3}, {c.d.port + 3} }} reject with tcp reset")
    c.request()


@fault("KVFerryServerSilent", once=True)
def frozen_server(c):
    c.frozen = c.server("frozen")
    time.sleep(2)  # for its first sign of life
    c.frozen.send_signal(signal.SIGSTOP)


@fault("KVFerryNodeStuck", once=True, embedded=True)
def blocked_logger(c):
    """The program that embeds decode's node has a log that blocks, and the node has a new pair to report."""
    _block_log(c.d)
    c.other = attach(c.p.socket, "prefill", "other")


@fault("KVFerryNoCachesArrive", "KVFerryRequestsMismatched")
def unlike_prompts(c):
    c.request(hash=b"b")


@fault("KVFerryTransfersFailing")
def prefill_restarts_during_requests(c):
    sent = c.send(computed=False)
    received = c.receive(sent)
    until(lambda: sent.state >= State.GRANTED)
    c.prefill.close()
    until(lambda: received.quiet)
    time.sleep(1)
    c.prefill = attach(c.p.socket, "prefill", "p")
    c.await_pair("d")


@fault(*FULL_LINK_ALERTS, flags=["--providers=tcp"], head_bytes=256 << 10)
def full_link(c):
    """A cache takes 4 s on the link, and requests keep all pages in use. As in the engines, their limit is above `Standstill` (30 s)."""
    if not hasattr(c, "rooms"):
        c.rooms = {}  # by page
        _throttle([c.p, c.d], mbit=8)
    for page in range(PAGES):
        if all(room.quiet for room in c.rooms.get(page, ())):
            sent = c.send((page,), limit=35)
            c.rooms[page] = sent, c.receive(sent, (page,), limit=35)
            return


@fault("KVFerryRequestsLate")
def router_forgets_decode(c):
    c.send(computed=False, limit=1)


@fault("KVFerryOutOfCapacity", flags=["--stalled-share=75"])
def pool_full_of_caches_that_nobody_fetches(c):
    """With a second decode server, prefill drops such caches beyond stalled-share."""
    if not hasattr(c, "second"):
        c.second = c.server("second")
    rooms = [c.send(pages=(page,), limit=3) for page in range(PAGES)]
    until(lambda: all(room.quiet for room in rooms))


@fault("KVFerryCacheCorrupt", once=True, flags=["--verify=all"], head_bytes=32 << 10)
def engine_writes_into_granted_pages(c):
    """One room fails. A miss is tried again."""
    pages, received = range(PAGES), None
    while received is None or received.state is State.COMPLETE:
        sent = c.send(pages)
        received = c.receive(sent, pages)
        while not (sent.quiet and received.quiet):
            caches[c.d.socket][:, 0, 0, 0] += 1


@fault("KVFerryPairNotReady", once=True)
def rank_never_starts(c):
    c.half = attach(c.d.socket, "decode", "half", size=Size(dp=2))


@fault("KVFerryLinkDead", once=True, flags=["--providers=tcp"])
def data_port_closed(c):
    """A request keeps the link in use until the nodes give it up. No further one comes."""
    _filter("data", f"tcp dport {{ {c.p.port + 2}, {c.d.port + 2} }} drop")
    c.receive(c.send(limit=300), limit=300)


@fault("KVFerryPagesQuarantined", once=True, head_bytes=128 << 10)
def sender_stopped_in_a_copy(c):
    """Prefill's node gets SIGSTOP while it copies 64 MiB through shared memory, and decode aborts. A miss is tried again."""
    pages = range(PAGES)
    while True:
        sent = c.send(pages, computed=False)
        received = c.receive(sent, pages)
        until(lambda sent=sent: sent.state >= State.GRANTED)
        c.prefill.chunk(sent, TOKENS * PAGES, [Pages(pages)], last=True)
        time.sleep(random.uniform(0, 0.02))
        c.p.process.send_signal(signal.SIGSTOP)
        c.decode.abort(received, "the client has left")
        time.sleep(1)
        if not received.quiet and received.state is State.FAILED:
            c.quarantined = received
            return
        c.p.process.send_signal(signal.SIGCONT)
        until(lambda sent=sent, received=received: sent.quiet and received.quiet)


@fault("KVFerryLinksFlapping", flags=["--providers=tcp"])
def data_connections_reset(c):
    """The firewall resets the data connections for a moment during each request."""
    _filter("flap", f"tcp dport {{ {c.p.port + 2}, {c.d.port + 2} }} reject with tcp reset")
    sent = c.send()
    received = c.receive(sent)
    time.sleep(0.2)
    unfilter("flap")
    until(lambda: sent.quiet and received.quiet)


@fault("KVFerryGossipUnhealthy", once=True)
def gossip_port_closed(c):
    _filter("gossip", f"meta l4proto {{ tcp, udp }} th dport {c.d.port} drop")


@fault("KVFerryUnexpectedTraffic")
def health_check_at_the_data_port(c):
    with socket.create_connection(("127.0.0.1", c.d.port + 2), timeout=10) as s, contextlib.suppress(OSError):
        s.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nUser-Agent: a load balancer\r\nAccept: */*\r\n\r\n")
        s.recv(1)


@fault("KVFerryBug", once=True)
def engine_reports_more_tokens_than_the_prompt_has(c):
    c.broken = c.send(computed=False)
    c.prefill.chunk(c.broken, 2 * TOKENS, [Pages([0, 1])], last=True)


@fault("KVFerryReportsLost", once=True)
def log_not_read(c):
    """Nothing reads the log of prefill's node while 400 rooms fail."""
    _block_log(c.p)
    for _ in range(400):
        c.prefill.abort(c.send(computed=False), "the client has left")
        time.sleep(0.01)
