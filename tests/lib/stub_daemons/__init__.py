"""Small daemons that the supervisor's tests start in place of the real ones."""
