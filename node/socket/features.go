package socket

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kvferry/messages"
)

// The features of the socket. engine.proto says what each means.
const (
	FeatureGroups    = "groups"
	FeatureBothRoles = "both-roles"
	FeatureExpect    = "expect"
	FeatureRing      = "ring"
	FeatureRows      = "rows"
	FeatureContact   = "contact"
	FeatureGoodbye   = "goodbye"
	FeatureParts     = "parts"
	FeatureMovable   = "movable"
	FeatureSum       = "sum"
	FeatureRoll      = "roll"
	FeatureAlive     = "alive"
	FeatureOutbox    = "outbox"
	FeatureCards     = "cards"
	FeatureSteps     = "steps"
	FeatureWatch     = "watch"
)

// features lists those of this build. The Python package reads the list in Attached, and refuses a node that lacks one that it uses.
var features = []string{
	FeatureGroups, FeatureBothRoles, FeatureExpect, FeatureRing, FeatureRows, FeatureContact, FeatureGoodbye, FeatureParts, FeatureMovable,
	FeatureSum, FeatureRoll, FeatureAlive, FeatureOutbox, FeatureCards, FeatureSteps, FeatureWatch,
}

// features checks that the node has what an engine needs.
func (r *refusal) features(needed []string) {
	if !r.most("features", len(needed), featuresMax) {
		return
	}
	for i, name := range needed {
		if !slices.Contains(features, name) {
			r.add(fmt.Sprintf("features[%d]", i), strconv.Quote(messages.CutText(name, addressBytesMax)),
				"one of "+strings.Join(features, ", "), "the engine is newer than its node: upgrade the node")
		}
	}
}
