"""Moves a cache that the node cannot map, such as a GPU's: by direct RDMA where that works, or through a small ring in host memory.

    engine = DeviceEngine.of(socket, [Cache.of("k", keys), Cache.of("v", values)], role="decode", model=model, ...)

The engine names its own pages, as with a cache in shared memory. The node orders the copies, and a native thread carries them out.
A chunk goes from prefill's GPU to decode's through these files. Those without a folder are in this package.

1. engine.py attaches the cache. layout.py describes its arrays to the node, and export.py tries to export them as dma-buf,
   unless paths.py finds that the direct path is off.
2. gate.py passes the chunk to the node once the GPU has written it. At decode it holds back the pages until the GPU has left them.
3. The node plans the writes as for any cache: see actors/prefill/doc.go.
4. engine/ring/sender_choice.go chooses each write's path. On the direct path the cards move the bytes, and step 10 follows.
5. engine/ring/sender_pages.go asks decode for a slot of its ring, takes one of its own, and orders a gather.
6. actors/transport/ring.go and node/socket/notifications.go carry the order to python/native/connection.c.
7. python/native/gpu.c launches kernel.py, which gathers the pages on the GPU, and copies them into the slot. ring.py and graphs.py
   have prepared that. Without a GPU python/native/host_copy.c copies, and without Triton indexed.py does.
   The answer returns through node/socket/calls.go and node/socket.go.
8. The provider writes prefill's slot into decode's.
9. engine/ring/receiver_pages.go checks the slot's table against the grant, and orders a scatter. That repeats steps 6 and 7 at decode.
10. Both nodes order sums of the rows, which sum_kernel.py computes. transfer/verify.go compares them.
11. client/link.py shows the room as complete, after the room's orders have ended.

With the path peer or fabric, prefill's slot in step 7 is in an outbox on its GPU. Decode's scatter reads it there, and step 8 is left out.
links.py tells the node which GPUs can do that. Other ranks of one host save step 8 by an outbox in host memory.
outboxes.py makes and maps outboxes by the calls of sharing.py, when engine/ring/outboxes.go and outboxes_mapped.go order it.
node/socket/lend.go passes their descriptors from node to node.

If the node goes away meanwhile, client/attachment.py decides when the pages may be reused.
"""

from .cache import Cache
from .engine import DeviceEngine
from .gate import COMPUTED

__all__ = ["COMPUTED", "Cache", "DeviceEngine"]
