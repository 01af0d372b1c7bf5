"""Raft data types: messages, log entries, membership, safety rules and settings."""
