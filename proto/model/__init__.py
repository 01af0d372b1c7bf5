"""The object model as frozen records: specs (desired state), stored objects, states and resources.

Pure: no I/O, no clock, no protobuf. Field names equal those of `proto/v1/types.proto`. Records hold only other records,
tuples, numbers, text and maps of text, so they can never be part of a cycle, and `gc=False` spares the garbage
collector from tracking a million of them.
"""
