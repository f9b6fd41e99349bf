"""Finds the commands, keys, routes, metrics, chart values and make targets that a build has."""
