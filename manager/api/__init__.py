"""The core's gRPC servicers, and what all servicers share: access rules, the audit log, the relay and explanations.

A servicer decodes, calls a pure decision, writes and encodes. It knows features only as `Feature` records (feature.py).
"""
