"""Tests videos whose frames an encoder server times otherwise than decode does, which gives the servers unlike shifts of M-RoPE."""

from __future__ import annotations

import base64
import random
from dataclasses import replace

from serve import environment

from .. import device, vision
from ..device.mutants import mutated
from ..processes import free_ports
from . import media
from .lab import Lab
from .servers import Deployment, Pair, alone, gpu_environment, several
from .traffic import check_arrived, check_free
from .trust import WITH_OWN_SHIFT

# SGLang's other decoder needs FFmpeg's libraries on the host.
DECODER = "decord2==3.4.0"
TEXT = vision.TEXT.replace("image_pad", "video_pad")
# The shifts differ once a video's time has more positions than a side of its frames.
SHORT_S, LONG_S = 1, 12
FRAMES_PER_S, SIDE = 2, 64


def served(lab: Lab) -> str:
    """Each video gets its cache, and the answer of one server. A decode server that keeps its own shift answers the long one wrongly."""
    lab.stop()
    variables = lab.patched()
    variables["PYTHONPATH"] = ":".join([variables["PYTHONPATH"], *map(str, environment.overlay([DECODER]))])
    plain = Deployment(vision.make(lab.scratch() / "vision"), media.ROLE, media.ROLE, environment=variables)
    encoding = replace(media.ROLE, options=(*media.ROLE.options, "--encoder-only"))
    with (
        alone(replace(plain, decode=encoding), lab.environment(), lab.scratch()) as encoder,
        mutated(lab.site, WITH_OWN_SHIFT.file, WITH_OWN_SHIFT.old, WITH_OWN_SHIFT.new) as site,
    ):
        flags = *media.ROLE.options, "--language-only", "--encoder-urls", encoder.url, "--encoder-bootstrap-port"
        at_prefill, at_single = (replace(media.ROLE, options=(*flags, str(port))) for port in free_ports(2))
        ignoring = replace(plain, environment=variables | {"PYTHONPATH": f"{site}:{variables['PYTHONPATH']}"})
        servers = lab.pair(replace(plain, prefill=at_prefill))
        with several([(replace(plain, decode=at_single), "alone"), (ignoring, "decode")], lab.environment(), lab.scratch()) as others:
            single, control = others[0], Pair(servers.prefill, others[1], plain)
            for seconds in SHORT_S, LONG_S:
                request = {"text": TEXT, "video_data": _inline(seconds), "sampling_params": servers.sampling}
                want = single.generate(request)
                assert want.tokens, f"one server, {seconds} s: {want}"
                got = _tokens(servers, request)
                assert got == want.tokens, f"{seconds} s: got {got}, want {want.tokens}"
                got = _tokens(control, request)
                assert (got != want.tokens) == (seconds == LONG_S), f"the control, {seconds} s: got {got}, and one server {want.tokens}"
        check_free(servers)
        lab.stop()
    drafts = lab.program("engines.sglang.shifts", base=gpu_environment(lab.environment(), device.LATE))
    return f"videos of {SHORT_S} and {LONG_S} s get their caches and the right tokens, and the long one needs prefill's shift; {drafts}"


def _tokens(servers: Pair, request: dict[str, object]) -> list[int]:
    """Returns decode's answer. Raises unless it has got its cache."""
    answer = servers.send(servers.body([]) | {"input_ids": None} | request)[1]
    assert answer.tokens, str(answer)
    check_arrived(servers.decode, answer.content["meta_info"]["id"])
    return answer.tokens


def _inline(seconds: int) -> str:
    """Returns a video of noise as a data URL. The format YUV4MPEG2 needs no encoder."""
    noise, header = random.Random(seconds), f"YUV4MPEG2 W{SIDE} H{SIDE} F{FRAMES_PER_S}:1 C444\n".encode()
    frames = b"".join(b"FRAME\n" + noise.randbytes(3 * SIDE * SIDE) for _ in range(seconds * FRAMES_PER_S))
    return f"data:video/x-yuv4mpeg;base64,{base64.b64encode(header + frames).decode()}"
