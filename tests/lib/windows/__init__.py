"""Stand-ins for Windows and macOS, and scenarios for workers that use Docker Engine."""
