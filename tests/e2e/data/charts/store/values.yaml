greeting: hello
pages: 12
hook: false
voucher: false
