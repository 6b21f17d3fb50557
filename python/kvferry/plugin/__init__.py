"""What the plug-ins for SGLang and vLLM share. Nothing here is public.

- Whether an engine can be served: reliance.py and contract.py list and check the names that a plug-in needs. source.py reads
  the engine's code, gaps.py words what is missing, and unsupported.py has the error.
- Whether two servers can share a cache: identity.py, weights.py and checkpoint.py. opaque.py describes parts that move in whole pages.
- What an operator sees: drought.py warns when no cache arrives, and stopping.py says goodbye for a server.
"""
