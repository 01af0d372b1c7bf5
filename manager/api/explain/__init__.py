"""Explanations for `pyswarm why`: filter verdicts, an object's history, and remedies. Pure, and decides nothing."""
