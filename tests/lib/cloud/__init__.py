"""Cloud deployment helpers: an in-memory cloud simulator, and QEMU machines that back the AWS and Azure mocks."""
