"""The gray mode of the nemesis: nodes that keep running but are half broken."""
