"""Runs one operating procedure on a cluster, and then recovers its data in every documented way."""
