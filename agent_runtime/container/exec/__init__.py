"""Exec: start additional processes in a running container and stream their input and output."""
