"""Shapes of clusters for what nodes are told of networks."""
