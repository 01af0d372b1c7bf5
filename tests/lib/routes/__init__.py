"""The proxy, ACME and DNS servers, backends and labs for tests of routes."""
