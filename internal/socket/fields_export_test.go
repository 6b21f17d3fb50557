package socket

import (
	"kvferry/internal/socket/api"
	"kvferry/kv"
)

// ReadComponent decodes a component without validating it.
func ReadComponent(c *api.Component) kv.Component { return new(refusal).component(c) }
