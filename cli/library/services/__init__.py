"""Operations on single services: create, update, scale, restart and roll back."""
