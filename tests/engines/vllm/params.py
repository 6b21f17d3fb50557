"""Invalid values of `kv_transfer_params` that a client could send."""

from __future__ import annotations

HUGE = "x" * 100_000
DEEP: list[object] = []
for _ in range(50):
    DEEP = [DEEP]

# All are JSON objects: vLLM itself rejects or crashes on other types.
WRONG: tuple[dict[str, object], ...] = (
    {},
    {"do_remote_prefill": True},
    {"do_remote_prefill": True, "remote_request_id": None, "remote_engine_id": None},
    {"do_remote_prefill": True, "remote_request_id": 7},
    {"do_remote_prefill": True, "remote_request_id": ""},
    {"do_remote_prefill": True, "remote_request_id": HUGE},
    {"do_remote_prefill": True, "remote_request_id": ["a"], "remote_engine_id": {"a": 1}},
    {"do_remote_prefill": True, "transfer_id": DEEP},
    {"do_remote_prefill": "yes", "remote_request_id": "a"},
    {"do_remote_prefill": 1, "do_remote_decode": 1},
    {"do_remote_prefill": True, "do_remote_decode": True, "transfer_id": "a"},
    {"do_remote_decode": [], "do_remote_prefill": {}},
    {"do_remote_decode": True, "transfer_id": 2**60},
    {"do_remote_decode": True, "transfer_id": HUGE},
    {"do_remote_decode": None, "remote_block_ids": [[-1]], "remote_port": -1, "remote_host": HUGE, "tp_size": 0},
)
