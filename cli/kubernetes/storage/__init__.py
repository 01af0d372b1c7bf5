"""Translate what pods mount or read: ConfigMaps and Secrets, and claims with their PersistentVolumes."""
