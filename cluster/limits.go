package cluster

import "time"

// lateWait is how long the process at an actor address has to identify itself at the second try. A link gives a new
// connection as long, so a node that is only late is not blamed.
const lateWait = 10 * time.Second

// retestPacketsAfter is the pause between two tests of a path that loses large packets. A verdict holds for warnAgain,
// so the next one comes in time even if it waits for other checks.
const retestPacketsAfter = warnAgain / 3
