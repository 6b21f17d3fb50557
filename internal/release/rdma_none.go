//go:build !cgo || !linux || kvferry_portable

package release

// RDMA reports whether the build has the verbs provider, which needs cgo.
const RDMA = false
