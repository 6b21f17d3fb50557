package main

// limited describes a test that holds real processes or sockets to a limit in real time.
type limited struct {
	why   string // what a busy machine can delay
	late  string // a regular expression for a whole message that reports only a missed limit
	notes string // the same for the messages that the test logs when nothing is wrong
}

// duration matches a printed time.Duration.
const duration = `[\d.hmµns]+`

// realTime lists the only tests that CI may retry. Tests in virtual time do not belong here, because a busy
// machine cannot change their outcome. A test that draws a seed must get it from .ci/run as an argument, so
// that the retry has the same one.
var realTime = map[id]limited{
	{"kvferry/node", "TestStartFailsAndNamesAPortThatIsInUse"}: {
		why:  "a node has 2 s to open its ports and give up",
		late: `Start took ` + duration + ` to fail`,
	},
	{"kvferry/tests/processes/chaos", "TestChaos"}: {
		why:   "four processes under load have 10 s to heal after each fault",
		late:  `[^\n]+ \(\S+\): healed after ` + duration + `, want at most ` + duration,
		notes: `seed \d+|\S+ holds [^\n]+|\d+ rooms with \d+ MB in ` + duration + `|logs are in [^\n]+|(\n\|[^\n]+\|)+\n` + duration + ` in all`,
	},
	{"kvferry/tests/processes", "TestASignalEndsAProcessInTime"}: {
		why:  "a process has 5 s to exit, and 2 s to start and rejoin",
		late: `the node (exited|rejoined only) after ` + duration,
	},
	{"kvferry/tests/processes", "TestAWrongAdvertisedPortIsLogged"}: {
		why:  "nine processes run at once, and have 20 s to try each other's ports",
		late: `the logs named the setting only after ` + duration,
	},
	{"kvferry/tests/processes", "TestNodesWithoutACommonIPVersionAreNamed"}: {
		why:  "a process has 2 s to fail a room for an unreachable node",
		late: `a room ended only after ` + duration + `, want within ` + duration,
	},
	{"kvferry/tests/processes", "TestOneFaultDoesNotBlacklistAPair"}: {
		why:   "two processes have 10 s to reconnect, of which a pause between dials can take 5",
		late:  `the pair recovered only after ` + duration,
		notes: `recovered after ` + duration,
	},
	{"kvferry/transport/rdma/shm", "TestAProcessStoppedOutsideACopyHoldsNothing"}: {
		why:  "a revoke and a fence have 5 s while the peer process is stopped",
		late: `it took ` + duration,
	},
}
