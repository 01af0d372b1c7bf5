"""Operations that print nothing and import no Click. The commands, the dashboard and Python present them."""
