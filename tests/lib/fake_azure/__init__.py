"""A fake Azure, written from its documentation. `server.FakeAzure` is all that a test needs.


    expressions.py, template.py    expand a template into the resources that it declares
    world.py                       the state: groups, resources, machines, roles
    management.py, catalogue.py    the resource manager; regions, sizes and made-up prices
    services.py                    blobs, key vaults and the metadata service, which enforce the template's roles
    client.py                      the real provider, connected to the fake

No machine runs here. A test sets the outcome of each one's boot, or boots real ones from `FakeAzure.world.machines`.
"""
