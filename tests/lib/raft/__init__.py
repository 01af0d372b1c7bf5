"""Helpers for Raft tests: real and scripted members, a faulty disk and the consensus conformance suite."""
