package docs

// pageNames lists the pages under docs. A new topic belongs in one of them.
var pageNames = []string{
	"getting-started", "first-day", "sglang", "vllm", "engines", "nvlink", "glossary", "kubernetes", "kv", "operating", "security", "rdma", "failures", "performance", "reference",
	"switch", "troubleshooting", "upgrading", "paths", "compatibility", "other-engines", "go", "protocol", "testing", "benchmarks", "timeouts", "efa", "routers",
}

// rule states how the matching commands are tested. It sets exactly one of run, test, ci and isBenchmark.
type rule struct {
	page  string // path from the repository's root; empty matches every page
	match string // regular expression for the start of the command; empty matches every command

	run    bool   // TestCommandsSucceed runs the command
	with   string // arguments that shorten the run; they replace flags of the same name
	serves bool   // the command runs until it gets a signal

	test string // the Go test that runs the command
	ci   string // the command in .ci/run that runs it, or the constant `itself`

	isBenchmark bool // no check runs the command
}

// itself means that .ci/run has the documented command, possibly with more arguments.
const itself = "itself"

const oneRound = "--seconds 0.02 --rounds 1"

// commandRules covers the sh blocks. The first matching rule applies.
var commandRules = []rule{
	{page: "docs/getting-started.md", match: `make serve`, test: "TestMakeServeAnswersFromATransferredCacheAndLeavesNoProcess"},
	{page: "docs/getting-started.md", match: `python -m sglang`, ci: "scripts/engines sglang getting-started"},
	{page: "docs/getting-started.md", ci: "scripts/engines vllm getting-started"},
	{page: "docs/kubernetes.md", test: "TestAnAPIServerAcceptsTheExample"},
	{page: "docs/kv.md", test: "TestTheCommandsOfTheCacheLayoutPageSucceed"},
	{page: "docs/security.md", test: "TestTheCommandsOfThePageMakeASecuredCluster"},
	{page: "docs/go.md", match: `go (mod|work)`, test: "TestAnotherModuleCanImportThisOneAsDocumented"},
	{match: `kvferry profile`, test: "TestProfileSavesEachKindWithoutAskingAnActor"},
	{match: `useradd|install |systemctl`, test: "TestTheServiceInstallsAndStartsAsDocumented"},

	{page: "docs/operating.md", match: `kvferry keygen`, run: true},
	{match: `(kvferry|go run ./cmd/node) run`, run: true, serves: true},
	{match: `kvferry (config|doctor)`, run: true},
	{match: `(kvferry|go run ./cmd/node) demo`, run: true, with: "--rooms 2 --layers 2"},
	{match: `kvferry sim --seeds`, run: true, with: "--seeds 20"},
	{match: `kvferry (sim|check|plan|models|bench plan)`, run: true},
	{match: `kvferry bench limits`, run: true, with: oneRound + " --pool 64MiB --blocks 64KiB"},
	{match: `kvferry bench transport`, run: true, with: oneRound + " --pool 64MiB"},
	{match: `kvferry bench rooms --bytes`, run: true, with: oneRound + " --pool 64MiB --bytes 16MiB"},
	{match: `kvferry bench rooms`, run: true, with: oneRound + " --in-flight 1,4"},
	{match: `kvferry bench engine`, run: true, with: oneRound + " --bytes 16MiB"},
	{match: `kvferry bench monitoring`, run: true, with: "--seconds 0.1 --rounds 1"},
	{match: `kvferry bench host`, run: true, with: "--tokens 777 --seconds 0.1"},
	{match: `kvferry bench cluster`, run: true, with: "--nodes 2 --tokens 16 --settle 0s --seconds 0.1"},

	{match: `scripts/perf-tables.sh`, run: true, with: "plan"},
	{match: `scripts/scale-table.sh`, run: true, with: "10"},
	{match: `scripts/compare-builds.py`, run: true, with: "--runs 1 --only plan --tolerance inf"},
	{match: `KVFERRY_SEEDS=\d+ go test`, run: true},
	{match: `go test ./sim -run TestMutationsBreakTheirRules$`, test: "TestMutationsBreakTheirRules"},
	{match: `scripts/compare-libraries|scripts/python-checks --tests -s -k memcpy`, isBenchmark: true},
	{match: `go test ./engine/ring -run SlowestStage`, test: "TestARoomTakesAsLongAsItsSlowestStage"},
	{match: `make serve`, test: "TestMakeServeAnswersFromATransferredCacheAndLeavesNoProcess"},
	{match: `make (test|lint|verify)`, test: "TestTheTargetsOfTheMakefileRunTheirChecks"},
	{match: `KVFERRY_TEST_ALL=1 make test$|go test \./\.\.\.$`, test: "TestFullSelectsNoTests"},
	{match: `make wheels$`, ci: "tests/wheels/run"},
	{match: `\.ci/run`, test: "TestTheCommandLineSelectsTheSteps"},
	{match: `scripts/record-names`, test: "TestRecordingAddsNamesAndNeverDropsOne"},
	{match: `scripts/engines sglang --new \S+$`, ci: "scripts/engines sglang --new 1.0.2"},
	{match: `(\w+=\S+ )?(go test|scripts/)|tests/processes/softroce/run`, ci: itself},

	{match: `pip install \.( \w+-router)?$`, ci: "scripts/python-checks"},
	{match: `python -m kvferry.compatibility`, ci: "scripts/engines sglang starts"},
	{match: `python -m kvferry.selftest --engine vllm$`, ci: "scripts/engines vllm selftest-engine"},
	{match: `python -m kvferry.selftest --device cuda$`, ci: "scripts/engines sglang --device simulated selftest"},
	{match: `python -m kvferry.selftest --device cuda --(listen|peer) \S+$`, ci: "scripts/engines sglang --device simulated selftest-hosts"},
	{page: "docs/first-day.md", match: `kvferry (preflight|pairs)$`, ci: "scripts/engines vllm getting-started"},
	{page: "docs/switch.md", match: `kvferry (pairs|rooms --ended)$|\(umask 077|head -c 32`, ci: "scripts/engines vllm getting-started"},
	{page: "docs/sglang.md", match: `python -m sglang`, ci: "scripts/engines sglang quick-start"},
	{page: "docs/vllm.md", match: `(\w+=\S+ )?vllm`, ci: "scripts/engines vllm quick-start"},
}

// yamlTests names, for each page with YAML blocks, the test that parses them. The test's file must name the page.
var yamlTests = map[string]string{
	"docs/kv.md": "TestTheCommandsOfTheCacheLayoutPageSucceed",
}
