"""Operations on single containers: create, start, find, and copy files."""
