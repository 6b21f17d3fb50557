package ctl

import "time"

const (
	// answerWait limits a query. It exceeds the time that a node waits for the others, so that a partial
	// answer still arrives.
	answerWait = 10 * time.Second

	// silenceMost ends a stream from a frozen node. It is several times the longest check of a preflight.
	silenceMost = time.Minute

	// completionWait limits a query for the shell, which blocks the user's typing.
	completionWait = 3 * time.Second

	// intervalLeast keeps --watch from loading the cluster, since each query reaches every node.
	intervalLeast = 100 * time.Millisecond

	// entriesDefault is how many entries are listed. A room has one entry per engine, so this is a dozen rooms
	// at TP 8.
	entriesDefault = 200

	// detailRooms is how many rooms "room ID" shows if the ID matches several. The command asks for at most
	// detailEntries engines per room, and at most detailEntries holders per pool.
	detailRooms   = 8
	detailEntries = 1000

	// bodyBytesMost limits an error response, and one line of a stream.
	bodyBytesMost = 1 << 20

	// noteColumnsLeast is the narrowest column in which wrapped text reads well.
	noteColumnsLeast = 40

	// barColumnsMost keeps bars close to their labels in a wide terminal.
	barColumnsMost = 72

	// tailLines is how many last lines --watch keeps of an output that is taller than the terminal. It
	// leaves space for the "Last failure" note at the end of "kvferry rooms".
	tailLines = 7
)
