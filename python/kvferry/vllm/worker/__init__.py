"""The part of the connector in each worker. It attaches the cache, and executes the scheduler's calls."""
