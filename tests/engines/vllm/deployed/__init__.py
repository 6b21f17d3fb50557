"""Moves the caches of public deployments. vLLM's own code plans and allocates them for a pretended GPU, and no kernel runs."""
