"""Kubernetes objects and manifests, and the tools that render them."""
