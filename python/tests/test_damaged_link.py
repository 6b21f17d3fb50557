"""Host caches on a TCP link that changes bytes."""

from __future__ import annotations

import contextlib
import socket
import threading
from pathlib import Path

import pytest

from conftest import TOKENS, Node, Side
from kvferry import Pages, Prefill, State

WORD = b"8 bytes."
# The frames' CRC cannot see this change, which is its own polynomial. So it does not matter which frames are sampled.
DAMAGED = (int.from_bytes(WORD, "little") ^ 0x105EC76F1).to_bytes(8, "little")


class Relay:
    """Forwards connections to a node's data port, and replaces the first WORD of each piece."""

    def __init__(self, replacement: bytes) -> None:
        self._replacement = replacement
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def serve(self, node: Node) -> None:
        threading.Thread(target=self._accept, args=(int(node.address.split(":")[1]) + 2,), daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                ends = self._listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                for direction in ends, ends[::-1]:
                    threading.Thread(target=self._forward, args=direction, daemon=True).start()

    def _forward(self, source: socket.socket, target: socket.socket) -> None:
        with source, contextlib.suppress(OSError):
            while piece := source.recv(1 << 16):
                target.sendall(piece.replace(WORD, self._replacement, 1))


@pytest.mark.parametrize(
    ("verify", "arrives", "cause"),
    [("", DAMAGED, "corrupt"), ("", WORD, None), ("off", DAMAGED, None)],
    ids=["damaged", "intact", "damaged and unverified"],
)
def test_damaged_bytes_fail_the_room_by_default(
    short_path: Path, monkeypatch: pytest.MonkeyPatch, verify: str, arrives: bytes, cause: str | None
) -> None:
    monkeypatch.setenv("KVFERRY_PROVIDERS", "tcp")
    monkeypatch.setenv("KVFERRY_VERIFY", verify)
    with contextlib.ExitStack() as stack:
        sides: list[Side] = []
        for role in "prefill", "decode":
            relay = stack.enter_context(contextlib.closing(Relay(arrives)))
            monkeypatch.setenv("KVFERRY_ADVERTISE_DATA", relay.address)
            node = Node(short_path, role, [side.node.address for side in sides])
            stack.callback(node.kill)
            relay.serve(node)
            sides.append(Side(node, role, role))
            stack.enter_context(sides[-1].engine)
        prefill, decode = sides
        prefill.cache[1].view("S8")[3] = WORD
        prefill.engine.chunk(prefill.engine.open(1, length=TOKENS), TOKENS, [Pages([3])], last=True)
        room = decode.engine.receive(1, Prefill(), length=TOKENS, pages=[Pages([5])])
        assert room.wait(30) and (room.cause and room.cause.kind) == cause
        assert room.state is State.FAILED or decode.cache[1][5].tobytes().startswith(arrives)
