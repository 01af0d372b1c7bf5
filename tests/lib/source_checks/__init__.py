"""The product's source as data, for the architecture tests."""
