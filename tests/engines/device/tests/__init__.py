"""Tests that run on the simulated GPU. checks.py starts them."""
