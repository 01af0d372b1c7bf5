"""Who owns a secret, config, volume or network, and who depends on it (pure).

The role checks (manager/api/access) and the guards against removing what is in use (manager/core/operations) query this
package, and apply their own rules to the result. A secret, config or network belongs to the stack in its label.

    references.py       what each stored object refers to, and how much it needs it
    dependents.py       the reverse: who depends on an object
    volume_names.py     compares the names of volumes, which may have placeholders
    volume_owners.py    which stack owns a volume, and the records that remember it
"""
