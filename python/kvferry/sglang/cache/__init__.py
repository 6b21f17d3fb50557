"""Describes SGLang's pools to a node. `layout` assembles the parts, and `listed` checks that none is missing."""
