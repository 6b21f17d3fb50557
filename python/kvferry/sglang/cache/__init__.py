"""Describes SGLang's pools to a node. `layout` assembles the parts, and `unknown` takes the buffers that no other module knows."""
