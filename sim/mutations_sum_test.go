package sim

// sumMutations lists mistakes in verification.
var sumMutations = []mutation{
	{
		name: "sums-not-compared", rule: "sums: the receiver votes whatever its sums are",
		edits: []edit{{"transfer/verify.go", "if ev.Sums[component] != w.sums[component] {", "if false {"}},
	},
	{
		name: "first-writer-decides", rule: "sums: the receiver votes once one writer's sums are equal",
		edits: []edit{{"transfer/verify.go", "w.rows = nil\n\tif !r.summing() {", "for _, w := range r.writers {\nw.rows = nil\n}\nif true {"}},
	},
	{
		name: "done-before-sums", rule: "sums: Done does not wait for the sums",
		edits: []edit{{"transfer/sender_write.go", " && t.summing == 0", ""}},
	},
	{
		name: "last-chunk-summed", rule: "sums: the sum of a chunk replaces that of the earlier ones",
		edits: []edit{{"transfer/verify.go", "s.targets[i].sums[component] += sum", "s.targets[i].sums[component] = sum"}},
	},
	{
		name: "sums-not-asked-for", rule: "sums: the receiver verifies no writer",
		edits: []edit{{"transfer/verify.go", "r.sameHost.Has(from.Node)) == \"\"", "true) == \"no\""}},
	},
	{
		name: "bytes-read-not-counted", rule: "sums: the zeros of a kernel that has not run are taken for a sum",
		edits: []edit{{"engine/sums/plan.go", "; read != want {", "; read > want {"}},
	},
	{
		name: "ended-room-summed", rule: "sums: orders are given after a room is quiet",
		edits: []edit{{"engine/sums/queue.go", "s.jobs = slices.DeleteFunc(s.jobs, func(j *job) bool { return which(&j.Request) })", ""}},
	},
}
