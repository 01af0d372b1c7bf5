"""The cases that the model of DRBD, the fake devices and real DRBD must all pass, and a test bed for each."""
