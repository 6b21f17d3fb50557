"""Implements scripts/time-rooms."""
