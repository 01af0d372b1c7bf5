/* A libnftables that takes every rule and applies none: the kernel of Debian's user-mode-linux has no tables for IPv4. */

static int context;

void *nft_ctx_new(unsigned flags)
{
    (void)flags;
    return &context;
}

void nft_ctx_free(void *given) { (void)given; }
int nft_ctx_buffer_error(void *given) { return given != &context; }
int nft_ctx_buffer_output(void *given) { return given != &context; }
const char *nft_ctx_get_error_buffer(void *given) { return given == &context ? "" : "no context"; }
const char *nft_ctx_get_output_buffer(void *given) { return given == &context ? "" : "no context"; }

int nft_run_cmd_from_buffer(void *given, const char *rules)
{
    return given != &context || !rules;
}
