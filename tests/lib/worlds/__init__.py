"""Clusters on a virtual clock, for tests of the managers' decisions. Each extends `world.World` for one feature."""
