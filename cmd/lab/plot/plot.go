// Package plot draws the line charts of the benchmarks as SVG.
package plot

import (
	"bytes"
	"cmp"
	"fmt"
	"html"
	"slices"

	"kvferry/internal/report"
)

// Figure is a column of panels.
type Figure struct {
	Title  string
	Note   string // printed at the bottom
	Panels []Panel
}

// Panel is one chart. Its x axis is logarithmic, because block sizes and room counts are
// usually powers of two.
type Panel struct {
	X, Y   string              // axis labels
	XText  func(uint64) string // formats a value on the x axis
	Log    bool                // use a logarithmic y axis; a linear one starts at 0
	Series []Series
}

// Series is one line of a chart.
type Series struct {
	Name   string
	Dashed bool // for a limit or a baseline
	Points []Point
}

// Point is the median of several benchmark rounds, with their minimum and maximum.
type Point struct {
	X         uint64
	Y         float64
	Low, High float64 // both 0 if unknown
}

// Add inserts the point (x, y). If the values of the individual rounds are given, their minimum and
// maximum become the point's Low and High. Points stay sorted by x.
func (s *Series) Add(x uint64, y float64, rounds ...float64) {
	p := Point{X: x, Y: y}
	if len(rounds) > 0 {
		p.Low, p.High = slices.Min(rounds), slices.Max(rounds)
	}
	s.Points = append(s.Points, p)
	slices.SortFunc(s.Points, func(a, b Point) int { return cmp.Compare(a.X, b.X) })
}

// Dimensions in pixels. Each panel has its legend above the data area.
const (
	plotWidth   = 760
	plotLeft    = 86
	plotRight   = 24
	plotHeader  = 40 // space for the title
	plotFooter  = 34 // space for the note
	panelHeight = 280
	panelBelow  = 48 // space for the x axis labels
	legendRow   = 20
	letterWidth = 6.8 // estimate, used to keep labels from overlapping
)

// plotColors stay distinguishable for most readers, and in greyscale.
var plotColors = []string{"#0b6e99", "#d1495b", "#66a182", "#8d6a9f", "#edae49"}

// SVG renders the figure.
func (p *Figure) SVG() []byte {
	height := plotHeader + plotFooter
	var drawings []drawing
	for i := range p.Panels {
		d := drawing{Panel: &p.Panels[i], xs: p.Panels[i].positions(), scale: p.Panels[i].scale()}
		d.top = height - plotFooter + d.legendHeight()
		drawings = append(drawings, d)
		height = d.top + panelHeight + panelBelow + plotFooter
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="13" fill="#222">`+"\n", plotWidth, height)
	fmt.Fprintf(&b, "<title>%s</title>\n", html.EscapeString(p.Title))
	fmt.Fprintf(&b, `<rect width="%d" height="%d" fill="#fff"/>`+"\n", plotWidth, height)
	fmt.Fprintf(&b, `<text x="%d" y="26" font-size="16">%s</text>`+"\n", plotLeft, html.EscapeString(p.Title))
	for i := range drawings {
		drawings[i].draw(&b)
	}
	fmt.Fprintf(&b, `<text x="%d" y="%d" font-size="12" fill="#555">%s</text>`+"\n", plotLeft, height-14, html.EscapeString(p.Note))
	b.WriteString("</svg>\n")
	return b.Bytes()
}

// drawing is a panel with its position in the figure.
type drawing struct {
	*Panel
	top   int // upper edge of the data area
	xs    []uint64
	scale scale
}

// positions returns the distinct x values of all series in ascending order.
func (p *Panel) positions() (all []uint64) {
	for _, s := range p.Series {
		for _, at := range s.Points {
			all = append(all, at.X)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// scale returns a y axis that covers all series.
func (p *Panel) scale() scale {
	low, high := 0.0, 0.0
	for _, s := range p.Series {
		for _, at := range s.Points {
			for _, v := range []float64{at.Y, at.Low, at.High} {
				if v > 0 && (low == 0 || v < low) {
					low = v
				}
				high = max(high, v)
			}
		}
	}
	if p.Log {
		return logarithmic(low, high)
	}
	return linear(high)
}

func (d *drawing) draw(b *bytes.Buffer) {
	d.axes(b)
	for i := range d.Series {
		d.line(b, &d.Series[i], plotColors[i%len(plotColors)])
	}
	d.legend(b)
}

// axes draws the grid and its labels.
func (d *drawing) axes(b *bytes.Buffer) {
	for _, v := range d.scale.ticks {
		y := d.y(v)
		fmt.Fprintf(b, `<line x1="%d" y1="%.1f" x2="%d" y2="%.1f" stroke="#ddd"/>`+"\n", plotLeft, y, plotWidth-plotRight, y)
		fmt.Fprintf(b, `<text x="%d" y="%.1f" text-anchor="end">%s</text>`+"\n", plotLeft-8, y+4, tickText(v))
	}
	bottom, free := d.top+panelHeight, 0.0 // free is the first x at which a label fits
	for _, at := range d.xs {
		x, text := d.x(at), d.XText(at)
		fmt.Fprintf(b, `<line x1="%.1f" y1="%d" x2="%.1f" y2="%d" stroke="#eee"/>`+"\n", x, d.top, x, bottom)
		if half := letterWidth * float64(len(text)) / 2; x-half >= free {
			free = x + half + letterWidth
			fmt.Fprintf(b, `<text x="%.1f" y="%d" text-anchor="middle">%s</text>`+"\n", x, bottom+18, html.EscapeString(text))
		}
	}
	fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", plotWidth-plotRight, bottom+38, html.EscapeString(d.Panel.X))
	name := d.Panel.Y
	if d.Log {
		name += ", logarithmic"
	}
	fmt.Fprintf(b, `<text transform="translate(16 %d) rotate(-90)" text-anchor="middle">%s</text>`+"\n", d.top+panelHeight/2, html.EscapeString(name))
}

// line draws one series, with a bar for the range of each point.
func (d *drawing) line(b *bytes.Buffer, s *Series, color string) {
	Points := slices.DeleteFunc(slices.Clone(s.Points), func(p Point) bool { return d.Log && p.Y <= 0 })
	fmt.Fprintf(b, `<polyline fill="none" stroke="%s" stroke-width="2"%s points="`, color, s.dash())
	for _, at := range Points {
		fmt.Fprintf(b, "%.1f,%.1f ", d.x(at.X), d.y(at.Y))
	}
	b.WriteString(`"/>` + "\n")
	for _, at := range Points {
		x := d.x(at.X)
		if at.Low < at.High {
			fmt.Fprintf(b, `<line x1="%.1f" y1="%.1f" x2="%.1f" y2="%.1f" stroke="%s"/>`+"\n", x, d.y(at.Low), x, d.y(at.High), color)
		}
		fmt.Fprintf(b, `<circle cx="%.1f" cy="%.1f" r="3.5" fill="%s"><title>%s, %s: %s %s</title></circle>`+"\n",
			x, d.y(at.Y), color, html.EscapeString(s.Name), html.EscapeString(d.XText(at.X)), report.Digits(at.Y), html.EscapeString(d.Panel.Y))
	}
}

func (s *Series) dash() string {
	if s.Dashed {
		return ` stroke-dasharray="6 4"`
	}
	return ""
}

// entries calls do with the position of each legend entry, and returns the number of rows.
func (d *drawing) entries(do func(s *Series, color string, x float64, row int)) (rows int) {
	x, row := float64(plotLeft), 0
	for i := range d.Series {
		s := &d.Series[i]
		width := 32 + letterWidth*float64(len(s.Name)) + 20
		if x > plotLeft && x+width > plotWidth-plotRight {
			x, row = plotLeft, row+1
		}
		do(s, plotColors[i%len(plotColors)], x, row)
		x += width
	}
	return row + 1
}

func (d *drawing) legendHeight() int {
	return 12 + legendRow*d.entries(func(*Series, string, float64, int) {})
}

func (d *drawing) legend(b *bytes.Buffer) {
	top := d.top - d.legendHeight() + 12
	d.entries(func(s *Series, color string, x float64, row int) {
		y := top + legendRow*row
		fmt.Fprintf(b, `<line x1="%.1f" y1="%d" x2="%.1f" y2="%d" stroke="%s" stroke-width="2"%s/>`+"\n", x, y, x+26, y, color, s.dash())
		fmt.Fprintf(b, `<circle cx="%.1f" cy="%d" r="3.5" fill="%s"/>`+"\n", x+13, y, color)
		fmt.Fprintf(b, `<text x="%.1f" y="%d">%s</text>`+"\n", x+32, y+4, html.EscapeString(s.Name))
	})
}
