"""Thin gRPC servicers (authenticate, decode, call, encode) and leader forwarding. Decisions do not belong here."""
