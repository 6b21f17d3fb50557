package survey

import (
	"strings"

	"kvferry/internal/codes"
)

// olderLinkCode returns the code for a link's Why from a node of release 0.3.0 or older, which gives none.
func olderLinkCode(why string) string {
	switch {
	case !strings.Contains(why, ": "):
		return codes.FirstChoice
	case strings.Contains(why, ": the peer prefers "):
		return codes.PeerPrefers
	}
	return codes.PassedOver
}
