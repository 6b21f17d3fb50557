"""The reasons that programs tell apart. A code travels beside the sentence for people, so that the sentence may change."""

from __future__ import annotations

import re

# Those of the node; see internal/codes.
USED_BEFORE = "used-before"
MISROUTED = "misrouted"
OUTAGE = "outage"
SLOW_LINK = "slow-link"
TIMED_OUT = "timed-out"
SAME_WEIGHTS = "same-weights"
CLIENT_ERROR = "client-error"  # also of a server that has refused the request with a status of 4xx
NO_DEVICE_MEMORY = "no-device-memory"
UNREGISTERED = "unregistered"
EXPORT_REFUSED = "export-refused"
EXPORT_HANGS = "export-hangs"
MAP_REFUSED = "map-refused"
MAP_HANGS = "map-hangs"

# Those of an engine, which the nodes pass on.
ABORTED = {"prefill": "prefill-aborted", "decode": "decode-aborted"}  # by a client of that server
REFUSED = "refused"  # a server has refused the request with another status than 4xx
NO_GPU_MEMORY = "no-gpu-memory"  # for an outbox
OTHER_BYTES = "other-bytes"  # the driver has mapped those instead of prefill's outbox

# Release 0.3.0 and older ones give no codes. The first of their sentences that matches counts.
_OLDER_CAUSES = {
    r"refused by (prefill|decode) with status 4\d\d: ": CLIENT_ERROR,
    "prefill gave the request up": ABORTED["prefill"],
    "decode gave the request up": ABORTED["decode"],
    "a room number is used once": USED_BEFORE,
    "the router has sent the request to another prefill server": MISROUTED,
}
_OLDER_PATHS = {
    "does not reach device memory": NO_DEVICE_MEMORY,
    "register memory": UNREGISTERED,
    "has not made an outbox within": EXPORT_HANGS,
    "its driver has not answered within": MAP_HANGS,
    "the driver has mapped other bytes": OTHER_BYTES,
    "could not make an outbox: free memory": NO_GPU_MEMORY,
    "could not make an outbox": EXPORT_REFUSED,
    "could not use the outbox": MAP_REFUSED,
}


class Coded(str):
    """A reason with its code. It passes wherever a reason does, and the client sends both."""

    code = ""

    def __new__(cls, text: str, code: str = "") -> Coded:
        reason = super().__new__(cls, text)
        reason.code = code
        return reason


def of(reason: object) -> str:
    """Returns the code of a reason of this process, or ""."""
    return reason.code if isinstance(reason, Coded) else ""


def of_cause(code: str, text: str) -> str:
    """Returns the code of a cause that a node has sent, or "". Only a cause without one is read, as it may be of an older release."""
    return code or _read(text, _OLDER_CAUSES)


def of_path(code: str, text: str) -> str:
    """Does the same for a reason in the status of a path."""
    return code or _read(text, _OLDER_PATHS)


def _read(text: str, sentences: dict[str, str]) -> str:
    return next((code for words, code in sentences.items() if re.search(words, text)), "")
