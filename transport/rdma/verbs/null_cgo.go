//go:build cgo && linux && !kvferry_portable

package verbs

// #include "shim.h"
import "C"

import "kvferry/internal/nullcard"

func init() {
	nullcard.Use = func() func() (requests, bytes uint64) {
		C.kv_load_null()
		load = func() error { return nil }
		return func() (requests, bytes uint64) {
			var r, b C.uint64_t
			C.kv_null_skipped(&r, &b)
			return uint64(r), uint64(b)
		}
	}
}
