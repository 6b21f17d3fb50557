"""Moves the caches of public deployments between pools that SGLang builds from their flags. No server runs."""
