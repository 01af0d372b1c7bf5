"""Parse the bodies of `POST /containers/create` and `…/update` into model records (pure). Start at `create.py`.

Every field is honoured, rejected by name, or warned about where Docker warns. Errors use Docker's messages. Checks
common to flags and JSON are left to the worker. `container_json.py` does the reverse conversion.
"""
