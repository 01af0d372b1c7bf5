"""Hashes from Apache's htpasswd. The password is "secret", except that OTHER_BCRYPT has "other"."""

BCRYPT = "$2y$05$C21Egtg7YcrpEhVQPjFfNurJQDvVa.wE4Bkxj37IfRibwKdeiaW9q"
OTHER_BCRYPT = "$2y$04$oRQf4DsvvtyCJSx54OjKO.7yfWpfJdrz6H2aeep40mr.6eT4o9XH2"
SLOW_BCRYPT = "$2y$10$gmuOGFkKaqRIJiTHQgFqwu0g1o314BoR5I3fl.VSK6XnlYQDoHJxm"
SHA256 = "$5$ZFGtp4NlUT3Uybkz$KXKsXBFVI2msCVlp.vGH9Dzn72u7XTaFEDf7TqSu1u7"
SHA512 = "$6$RxyItx7sxLRE3HU3$v1MAnKJqzQCweIo5rneKgTSo88UQV.I.sr0wtNL3dwmT4N1pjYuPSW.yYU5uiO0b7YfVV/gTj84DeFCdZueoL/"
