"""Every limit of the client, with its reason."""

# The longest message of a node: it has the pages of all rooms that an earlier attachment left.
WORD_BYTES = 64 << 20

# What may wait for a node that does not read. A live node reads within microseconds, and this is
# what a hundred requests of 131,072 pages say. At the bound the connection ends.
QUEUE_BYTES = 64 << 20

# The node keeps this much of a request ID or a traceparent. Clients choose them, and a frame that is too long would end the attachment.
LABEL_BYTES = 128

# Descriptors that the kernel takes with one message (SCM_MAX_FD).
DESCRIPTORS = 253

# Pause between two tries to reach a node: short enough that a restarted node has its engines
# back before its peers have noticed it, long enough to cost nothing.
RETRY_SECONDS = 0.2

# The node ends rooms by their limit: at the latest when it has passed three times, for the other
# side, for the bytes and for the other ranks. A node that is stopped does not: then the client
# fails them itself, this much later, so that no scheduler waits for ever.
LIMITS_OF_A_ROOM = 3
SILENT_SECONDS = 5.0

# The client looks for such rooms this often.
LOOK_SECONDS = 1.0

# Rooms that fail while there is no node, of which the next one tells the other side: what a busy rank gets in
# the second that a restart takes. Beyond it the other side waits for its own limit.
MISSED_ROOMS = 4096

# Names of nodes and instances: the node's own bound.
NAME_BYTES = 64

# A node takes a port for gossip, and the four above it: for its actors, data, RDMA and HTTP.
NODE_PORTS = 5

# Ranges of ports that are tried for a node. Where a hundred are taken, something else is wrong.
PORT_TRIES = 100

# A node starts in a tenth of a second, and on a machine that loads a model in some seconds. An
# earlier one of the same server may need 20 s to leave.
START_SECONDS = 60.0

# Pause before a node that has ended is started again.
RESTART_SECONDS = 0.5

# Systemd removes files from /tmp that nobody has touched for ten days.
TOUCH_SECONDS = 3600.0

# Staging takes as much of the GPU's memory, which engines leave free. It is a millisecond of the bus,
# beside which the start of a copy costs little.
STAGING_BUFFER_BYTES = 64 << 20

# Pages of a layer that follow one another are copied together if they have so many bytes on average. Many
# smaller copies take longer than one by page numbers, which moves each element by itself. To start a copy
# takes some microseconds; a CPU copies these bytes in that time, and a GPU these.
STAGING_RUN_BYTES = 16 << 10
STAGING_GPU_RUN_BYTES = 1 << 20

# A request with state needs a slot while it moves. State of 75 MB, as large models have, gets 28 slots, and
# small ones no more than help.
STAGING_STATE_BYTES = 2 << 30
STAGING_SLOTS = 2, 64

# As many descriptors as a user may have open can be on their way in sockets. Whoever gets them
# takes them within moments: one second is long.
REFS_TRIES = 100
REFS_SECONDS = 0.01

# Memory that is asked of the kernel at once, some milliseconds. In older kernels a signal undoes what one
# call has done, and a profiler sends one every 10 ms: a longer call would never end.
RESERVE_BYTES = 4 << 20

# After so much the client looks at what the host has free. It goes on while that is the second: what file
# systems keep comes free bit by bit.
RESERVE_LOOK = 64 << 20
RESERVE_SPARE = 512 << 20

# What travels by value with a room: the node's own bound.
VALUE_BYTES = 64 << 10

# Bytes that a vLLM worker loads inline in one step, while all requests of that step wait. The copy takes about 1.5 ms
# over PCIe 4 and 7 ms on one CPU core: a fraction of a decode step on either. Larger caches load in the background.
INLINE_BYTES = 32 << 20

# Slots in which a vLLM worker lists the caches that wait for their requests. A few dozen wait at a time, so collisions
# are rare, and a collision only makes one cache load in the background.
ARRIVAL_SLOTS = 4096
