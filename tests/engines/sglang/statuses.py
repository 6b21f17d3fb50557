"""More cases for `calls`: which failures count as the client's. A router's circuit breaker counts the answers of both servers."""

from __future__ import annotations

import itertools
import secrets
from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Any
from unittest import mock

from sglang.srt.disaggregation.base.conn import KVPoll

from kvferry.sglang import hooks, media, refusals
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from .queues import LENGTH, until, why

if TYPE_CHECKING:
    from .calls import Calls

CLIENT, SERVER = HTTPStatus.BAD_REQUEST, HTTPStatus.INTERNAL_SERVER_ERROR


class Statuses:
    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    def lacking_rank(self, room: int) -> None:
        """A rank that prefill lacks is the client's fault, also if no server could have it, or the router uses another address."""
        for rank, host in itertools.product((1, (1 << 32) - 1, 1 << 32, -1), ("127.0.0.1", "127.0.0.2")):
            fields = {"disagg_prefill_dp_rank": rank, "bootstrap_host": host}
            self._check(fields, fields, CLIENT, str(rank))

    def unlike_prompts(self, room: int) -> None:
        """Unlike prompts are the client's fault only with media or a session, and only between equal weights and adapters."""
        kinds = {}, {"session": object()}, {"multimodal_inputs": object()}, {"routing_key": media._tag("image", None)}
        for fields, tokens in itertools.product(kinds, ([1] * LENGTH, [1] * (LENGTH + 1))):
            other = fields | {"origin_input_ids": tokens, "origin_input_ids_unpadded": tokens}
            self._check(other, fields, CLIENT if fields else SERVER, "[prompt-differs]")
            self._check(other | {"lora_id": "a"}, fields, SERVER, "[prompt-differs]")
            with mock.patch.object(self._calls.prefill.manager, "weights", mock.Mock(identity="other")):
                self._check(other, fields, SERVER, "[prompt-differs]")

    def _check(self, at_prefill: Mapping[str, object], at_decode: Mapping[str, object], want: HTTPStatus, words: str) -> None:
        """Raises unless both halves of a request with these fields fail with a status, whichever comes first."""
        calls = self._calls
        for halves in itertools.permutations([(calls.prefill, Sender, at_prefill), (calls.decode, Receiver, at_decode)]):
            room, sides = secrets.randbits(63) | 1, {}
            for server, make, fields in halves:
                request = server.request(room)
                vars(request).update(fields)
                side = make(server.manager, f"{request.bootstrap_host}:{request.bootstrap_port}", room)
                hooks._bind(server.queue, request, side)
                if make is Receiver and side.poll() == KVPoll.WaitingForInput:
                    side.send_metadata(calls.pages(), 1, [])
                sides[make] = side, request
            for side, request in sides.values():
                until(side, KVPoll.Failed)
                text, got = why(side), _status(request)
                assert got == want and words in text, f"{side.kv_mgr.role}, {at_prefill}: got {got} and {text!r}, want {want} and {words!r}"
            calls.release(sides[Receiver][0])


def _status(request: Any) -> int:
    """Returns the status with which SGLang answers a request whose transfer has failed."""
    return refusals.prepare_abort(lambda *_, status_code: status_code, request, "", status_code=SERVER)
