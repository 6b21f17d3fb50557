//go:build cgo && linux

package release

// RDMA reports whether the build has the verbs provider, which needs cgo.
const RDMA = true
