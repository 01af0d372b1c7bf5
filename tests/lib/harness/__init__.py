"""How tests are run: pytest plugins, the check for leaks, and the list of programs that tests may use."""
