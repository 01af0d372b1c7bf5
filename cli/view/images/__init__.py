"""Output about images, the build cache and registry logins (pure)."""
