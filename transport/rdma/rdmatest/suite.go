// Package rdmatest is the conformance suite of rdma.Provider, with a subtest for each
// guarantee.
package rdmatest

import (
	"testing"

	"kvferry/transport/rdma"
)

// Pair creates two providers that can reach each other. The suite closes them.
type Pair func(t *testing.T) (a, b rdma.Provider)

// Run runs the suite, with a new pair of providers for each subtest.
func Run(t *testing.T, pair Pair) {
	for _, c := range []struct {
		name string
		test func(t *testing.T, w *World)
	}{
		{"BytesAreExactAndNothingElseChanges", bytesAreExact},
		{"BothDirectionsAtOnce", bothDirections},
		{"ArrivalsAddUp", arrivalsAddUp},
		{"ASmallWriteDoesNotWaitForAnotherTag", tagsTakeTurns},

		{"OutsideTheGrantIsRefused", outsideIsRefused},
		{"GrantsAreChecked", grantsAreChecked},
		{"PostTakesAllOrNothing", postTakesAllOrNothing},
		{"AFullWindowRecovers", fullWindowRecovers},
		{"RegionsInUseStay", regionsInUseStay},

		{"NothingLandsAfterRevoked", nothingLandsAfterRevoked},
		{"RevokeIsAlwaysAnswered", revokeIsAlwaysAnswered},
		{"NothingIsReadAfterQuiesced", nothingIsReadAfterQuiesced},
		{"QuiesceIsAlwaysAnswered", quiesceIsAlwaysAnswered},

		{"NothingLandsAfterFencedAtTheReceiver", nothingLandsAfterFenced},
		{"NothingIsReadAfterFencedAtTheSender", nothingIsReadAfterFenced},
		{"FenceIsAlwaysAnswered", fenceIsAlwaysAnswered},
		{"AFencedSessionLeavesNothingBehind", fenceLeavesNothing},
		{"AnUnknownWriteIsPostedAgainUnderTheSameGrant", postedAgain},
		{"EveryWriteCompletesOnceWhenThePeerCloses", peerCloses},
		{"EveryWriteCompletesOnceWhenTheProviderCloses", providerCloses},
		{"CloseDuringAFence", closeDuringFence},

		{"GenerationsAreDistinct", generationsAreDistinct},
		{"EitherSideMayConnectFirst", connectInEitherOrder},
		{"ADialToAClosedPeerIsDisconnected", dialClosedPeer},
		{"AfterCloseOnlyErrClosed", afterClose},
	} {
		t.Run(c.name, func(t *testing.T) {
			leaks := watchLeaks(t)
			a, b := pair(t)
			w := NewWorld(t, a, b)
			c.test(t, w)
			w.Close()
			leaks()
		})
	}
}
