"""SGLang on KVFerry.

SGLang finds this package by its entry point and calls `activate` in each of its processes. Then

    python -m sglang.launch_server ... --disaggregation-transfer-backend kvferry

moves the KV cache from prefill to decode servers through KVFerry. A server starts through these files:

1. startup.py adds the backend. features.py and flags.py refuse what cannot work, and hooks.py wraps SGLang's functions.
   twins.py tells the server from others with its port.
2. manager.py is each rank's KV manager. It has cache/layout.py describe SGLang's pools, and reach.py attach them to the node.

A request goes through these:

3. hooks.py sees it enter a queue, and prompt.py hashes what its cache depends on. Prefill opens a room in sender.py.
4. SGLang's decode allocates pages. receiver.py has cache/pages.py convert them, and asks the node for the cache.
5. Prefill's poll in sender.py reports the grant, and SGLang computes. sender.py passes on each chunk, and with the last one the
   metadata of cache/rows.py.
6. The node moves the bytes: see actors/prefill/doc.go, and kvferry.device for a GPU.
7. The polls of both sides report the outcome. After a failure, side.py raises it, and release.py keeps prefill's pages until
   the room is quiet.

refusals.py ends requests that one server has refused. updates.py follows the weights. dflash.py admits a draft's rings.
"""

from __future__ import annotations


def activate() -> None:
    """Adds the transfer backend to SGLang.

    If a plug-in raises, SGLang logs the exception, continues, and rejects `kvferry` as an invalid choice.
    """
    from . import features, startup

    try:
        startup.register()
    except Exception:
        features.verdict().enforce()  # names what this SGLang lacks
        raise
