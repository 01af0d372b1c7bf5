"""Builders of model objects, and sample service specs."""
