package paths

import "slices"

// CardPlan says how a node starts its one provider for RDMA cards.
type CardPlan struct {
	HasEFA    bool
	WhyNotEFA string   // the setting that rules it out
	Named     []string // EFA's cards in rdma-device
	Verbs     bool     // verbs is tried unless efa starts
	Misnamed  string   // a device in rdma-device that stops the node, because it must be an EFA card and is none
}

// Allows reports whether the setting providers has a provider.
func (s CardSettings) Allows(provider string) bool {
	return len(s.Providers) == 0 || slices.Contains(s.Providers, provider)
}

// Plan decides between efa and verbs. isEFA has an entry for each RDMA device of the host, and named holds the devices
// of rdma-device.
func (s CardSettings) Plan(isEFA map[string]bool, named []string) (plan CardPlan) {
	hasOthers := false
	for _, is := range isEFA {
		plan.HasEFA = plan.HasEFA || is
		hasOthers = hasOthers || !is
	}
	for _, name := range named {
		if isEFA[name] {
			plan.Named = append(plan.Named, name)
		}
	}
	s.OtherDevices = len(named) > 0 && len(plan.Named) == 0
	plan.WhyNotEFA = s.WhyNotEFA()
	suitsVerbs := !plan.HasEFA || s.OtherDevices || hasOthers && len(plan.Named) == 0
	plan.Verbs = suitsVerbs && s.Allows(Card)
	if plan.Verbs || !s.Allows(Card) && !s.Allows(EFA) { // verbs checks the names itself, and without cards nothing reads them
		return plan
	}
	for _, name := range named {
		if _, known := isEFA[name]; !known || s.OtherDevices {
			plan.Misnamed = name
			break
		}
	}
	return plan
}
