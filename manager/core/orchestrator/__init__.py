"""Reconciliation (pure): which tasks a service should create, remove, restart or replace, and the task reaper."""
