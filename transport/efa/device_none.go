//go:build !cgo || !linux || kvferry_portable

package efa

import "kvferry/transport/rdma/verbs"

// openDevice returns a *verbs.LoadError, because this build has no cgo.
func openDevice(string) (device, error) {
	_, err := verbs.Open()
	return nil, err
}
