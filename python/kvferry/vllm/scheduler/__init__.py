"""The part of the connector in the scheduler's process. It decides, and records calls for the workers."""
