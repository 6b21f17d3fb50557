//go:build !cgo || !linux || kvferry_portable

package verbs

var errNoCGO = &LoadError{Text: "this binary was built without cgo", Hint: "it has no RDMA: install a wheel, or build with a C compiler and CGO_ENABLED=1"}

// Library stands in for libibverbs in builds without cgo.
type Library struct{}

// Open returns a *LoadError, because this build has no cgo.
func Open() (*Library, error) { return nil, errNoCGO }

// Limits returns a *LoadError, because this build has no cgo.
func (*Library) Limits(string, int) (Limits, error) { return Limits{}, errNoCGO }

func openFabric() (fabric, error) {
	_, err := Open()
	return nil, err
}
