package cli

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/internal/numlist"
	"kvferry/internal/report"
	"kvferry/kv"
)

const (
	// maxPlanTokens bounds the page tables and the time of plan. Real contexts are shorter.
	maxPlanTokens = 1 << 22

	// alignedLines is how many lines of the table are held to align their columns. Nobody reads more of them at once.
	alignedLines = 50_000
)

type copyJSON struct {
	Writer    rankJSON `json:"writer"`
	Receiver  rankJSON `json:"receiver"`
	Component string   `json:"component"`
	Layer     int      `json:"layer"`
	record
}

type planFlags struct {
	deploymentFlags
	tokens, prefix int64
	source, target string
	expand         bool
}

func newPlanCommand() *cobra.Command {
	var f planFlags
	c := &cobra.Command{
		Use:   "plan --prefill P --decode D --tokens N",
		Short: "Show which bytes a request copies, and where to",
		Long: `Plan lists the copies that transfer a request of N tokens, between one data-parallel rank
of each side.

A copy consists of rows of row_bytes bytes. Row i goes from src_offset + i*src_stride in the
writer's tensor to dst_offset + i*dst_stride in the receiver's tensor. Here a tensor is one layer
of one component, even if components share memory. Offsets count from its first row in page 0.

LIST is a list of pages such as 3,7,10-12; the default is 0,1,2 and so on. The source pages
hold all N tokens. The destination pages start with the page that holds token M (--prefix).
All ranks use the same list. If cp ranks split the pages, each rank takes its part of the list.
Sliding windows always use the default pages, and state is always in slot 0.

` + deploymentHelp + `

Exit codes: 0 on success; 1 if a deployment is malformed or the pages do not match the
tokens; 2 if the deployments cannot work.`,
		Example: `  kvferry plan --model llama-3.1-8b --prefill tp=2 --decode tp=4 --tokens 100
  kvferry plan --prefill p.yaml --decode d.yaml --tokens 4096 --prefix 1024 -o json
  kvferry plan --prefill p.yaml --decode d.yaml --tokens 70 --src-pages 3,7,10-12 --dst-pages 0-4 --expand -o json`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return f.run(c) },
	}
	f.add(c)
	c.Flags().Int64Var(&f.tokens, "tokens", 0, "tokens of the request (N), at least 1")
	c.Flags().Int64Var(&f.prefix, "prefix", 0, "tokens that decode already has (M), at most N")
	c.Flags().StringVar(&f.source, "src-pages", "", "pages on the prefill side (LIST)")
	c.Flags().StringVar(&f.target, "dst-pages", "", "pages on the decode side (LIST)")
	c.Flags().BoolVar(&f.expand, "expand", false, "print one copy per row")
	return c
}

func (f *planFlags) run(c *cobra.Command) error {
	prefill, decode, err := f.read(c)
	if err != nil {
		return err
	}
	if err := cmp.Or(inRange("tokens", f.tokens, 1, maxPlanTokens),
		require(0 <= f.prefix && f.prefix <= f.tokens, "prefix", f.prefix, "0 to %d (--tokens)", f.tokens)); err != nil {
		return err
	}
	r := request{prefix: uint64(f.prefix), length: uint64(f.tokens)}
	fit := kv.MatchDeployments(prefill, decode, 1, 1)
	if !fit.Compatible() { // report a malformed page list ahead of the incompatibility
		if err := cmp.Or(checkPages(c, "src-pages", f.source, prefill, 0, r.length),
			checkPages(c, "dst-pages", f.target, decode, r.prefix, r.length)); err != nil {
			return err
		}
		return requireCompatible(c, prefill, decode)
	}
	var sources, targets uint32
	if r.source, sources, err = places(c, "src-pages", f.source, fit.Prefill(), 0, r.length); err != nil {
		return err
	}
	if r.target, targets, err = places(c, "dst-pages", f.target, fit.Decode(), r.prefix, r.length); err != nil {
		return err
	}
	r.fit = kv.MatchDeployments(prefill, decode, sources, targets).ByPosition()
	if !r.fit.Compatible() {
		return fmt.Errorf("a pool with these page numbers would be too large: %w", r.fit.Reasons()[0])
	}
	for _, lost := range r.fit.Unsent(r.length) {
		fmt.Fprintf(c.ErrOrStderr(), "not sent: %s\n", lost.Text)
	}
	warnOfPoolSize(c.ErrOrStderr(), kv.Prefill, r.fit.Prefill(), sources)
	warnOfPoolSize(c.ErrOrStderr(), kv.Decode, r.fit.Decode(), targets)
	w, write := bufio.NewWriter(c.OutOrStdout()), writePlanText
	if f.output == "json" {
		write = writePlanJSON
	}
	return cmp.Or(write(w, &r, f.expand), w.Flush())
}

// warnOfPoolSize prints the assumed pool size if the offsets depend on it.
func warnOfPoolSize(w io.Writer, side kv.Side, i *kv.Instance, pages uint32) {
	byHead := func(s kv.Shard) bool { return s.PageTokens > 0 && s.HeadsOutside() }
	if slices.ContainsFunc(i.Engines, func(e kv.Engine) bool { return slices.ContainsFunc(e.Shards, byHead) }) {
		fmt.Fprintf(w, "%s stores all pages of a head together, so offsets depend on the pool size; this plan assumes %d pages\n", side, pages)
	}
}

// places returns the pages that hold tokens [prefix, length) in each engine of the first DP rank. The
// page numbers come from list if the user set the named flag, and are 0, 1, 2 and so on otherwise.
// pool is the smallest pool size that contains these pages.
func places(c *cobra.Command, flag, list string, i *kv.Instance, prefix, length uint64) (at map[kv.Rank]*kv.Placement, pool uint32, err error) {
	given := c.Flags().Changed(flag)
	pages, err := parsePages(flag, list)
	if err != nil {
		return nil, 0, err
	}
	pool = 1
	for _, p := range pages {
		pool = max(pool, p+1)
	}
	at = make(map[kv.Rank]*kv.Placement)
	used := 0             // list entries consumed
	var defaults []uint32 // shared by all tables
	for n := range i.Engines {
		r := i.Engines[n].Rank
		if r.DP > 0 {
			break
		}
		place := &kv.Placement{}
		for _, p := range i.Pools(r) {
			first, want := p.Need(prefix, length)
			table := p.ID().Table(kv.PageTable{First: first})
			if given && p.ID() == (kv.PoolID{}) && want > 0 {
				// The list covers the whole request, but a rank may hold only a part.
				skip := int((first - prefix/p.Stripe()*p.Stripe()) / p.Stripe())
				if used = max(used, skip+want); used > len(pages) {
					return nil, 0, wrongList(flag, len(pages), i, prefix, length)
				}
				table.Pages = pages[skip : skip+want]
			} else {
				for len(defaults) < want {
					defaults = append(defaults, uint32(len(defaults)))
				}
				table.Pages = defaults[:want] // want is 0 if the rank's part lies within the prefix
				pool = max(pool, uint32(want))
			}
			place.Tables = append(place.Tables, table)
		}
		at[r] = place
	}
	if given && used < len(pages) {
		return nil, 0, wrongList(flag, len(pages), i, prefix, length)
	}
	return at, pool, nil
}

// wrongCount returns the error for a page list of the wrong length.
func wrongCount(flag string, got, want int, prefix, length, page uint64) error {
	return fmt.Errorf("--%s has %s, want %d for tokens [%d,%d) in pages of %d", flag, report.Count(got, "page"), want, prefix, length, page)
}

// wrongList calls wrongCount with the number of tokens that one entry of a page list covers (see
// kv.Pool.Stripe). That number is the same in all ranks.
func wrongList(flag string, got int, i *kv.Instance, prefix, length uint64) error {
	for n := range i.Engines {
		if p, ok := i.Pool(i.Engines[n].Rank, 0); ok {
			_, want := kv.PagesFor(uint32(p.Stripe()), prefix, length)
			return wrongCount(flag, got, want, prefix, length, p.Stripe())
		}
	}
	return fmt.Errorf("--%s has %s, want none: the model has only sliding windows, groups and state, which use the default pages", flag, report.Count(got, "page"))
}

// parsePages parses a page list, which may be empty.
func parsePages(flag, list string) ([]uint32, error) {
	if strings.TrimSpace(list) == "" {
		return nil, nil
	}
	pages, err := numlist.Parse(list, "page", maxPage, maxPlanTokens)
	if err != nil {
		return nil, fmt.Errorf("--%s %w", flag, err)
	}
	return pages, nil
}

// checkPages checks a page list of an incompatible deployment. With context parallelism it checks only the
// syntax, because the list's length then depends on how the ranks divide the tokens.
func checkPages(c *cobra.Command, flag, list string, d *kv.Deployment, prefix, length uint64) error {
	pages, err := parsePages(flag, list)
	if err != nil || !c.Flags().Changed(flag) || d.CP > 1 {
		return err
	}
	if _, want := kv.PagesFor(d.PageTokens, prefix, length); len(pages) != want {
		return wrongCount(flag, len(pages), want, prefix, length, uint64(d.PageTokens))
	}
	return nil
}

// maxPage is the highest page number for which the pool size still fits a uint32.
const maxPage = 1<<32 - 2

// writePlanJSON streams the copies, one per line.
func writePlanJSON(w *bufio.Writer, r *request, expand bool) error {
	fmt.Fprint(w, `{"copies":[`)
	separator := "\n"
	err := r.each(func(s sent) error {
		for rec := range expanded(s.records, expand) {
			line, err := json.Marshal(copyJSON{rankOf(s.writer), rankOf(s.receiver), s.component, s.layer, rec})
			if err != nil {
				return err
			}
			if _, err := fmt.Fprintf(w, "%s%s", separator, line); err != nil {
				return err
			}
			separator = ",\n"
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, err = io.WriteString(w, "]}\n")
	return err
}

// writePlanText prints a table. Consecutive layers with identical copies share their rows.
func writePlanText(w *bufio.Writer, r *request, expand bool) error {
	t := newColumns(w, "WRITER\tRECEIVER\tCOMPONENT\tLAYERS\tSRC OFFSET\tDST OFFSET\tROWS\tROW BYTES\tSRC STRIDE\tDST STRIDE")
	var bytes, copies, lines uint64
	var last sent
	var layers []int
	flush := func() {
		for c := range expanded(last.records, expand) {
			lines++
			if lines%alignedLines == 0 {
				t.Flush()
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\n", rankOf(last.writer), rankOf(last.receiver), last.component, kv.FormatLayers(layers),
				c.SrcOffset, c.DstOffset, c.Rows, c.RowBytes, c.SrcStride, c.DstStride)
		}
		layers = nil
	}
	err := r.each(func(s sent) error {
		if !s.like(&last) {
			flush()
		}
		last = s
		layers = append(layers, s.layer)
		for _, c := range s.records {
			bytes += c.Rows * c.RowBytes
			copies++
			if expand {
				copies += c.Rows - 1
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	flush()
	t.Flush()
	_, err = fmt.Fprintf(w, "\n%d tokens from token %d on: %d bytes in %d copies\n", r.length-r.prefix, r.prefix, bytes, copies)
	return err
}
