package mtu

import "time"

const (
	// smallWait limits a connect, and the wait for the acknowledgement of one byte. A kernel may delay that by 200 ms.
	smallWait = 500 * time.Millisecond

	// largeWait is how long a full segment must stay unacknowledged. The kernel sends it about four times meanwhile,
	// and a link that is only slow does not take four times as long for it as for one byte.
	largeWait = 4 * smallWait

	// rounds is how many connections in a row must lose their full segment. One may only have met a pause.
	rounds = 2

	// sampleEvery is how often the kernel is asked. It is about all that a working path costs the caller.
	sampleEvery = 10 * time.Millisecond
)
