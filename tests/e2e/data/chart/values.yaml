replicas: 2
greeting: hello
coupon: true
