package socket

import (
	"kvferry/kv"
	"kvferry/node/socket/api"
)

// ReadComponent decodes a component without validating it.
func ReadComponent(c *api.Component) kv.Component { return new(refusal).component(c) }
