"""A Vault transit engine that does not encrypt. It redirects while the file `redirect` exists."""
import json
import os
from http.server import BaseHTTPRequestHandler, HTTPServer


class Transit(BaseHTTPRequestHandler):
    def do_PUT(self):
        [value] = json.loads(self.rfile.read(int(self.headers["Content-Length"]))).values()
        with open("vault.log", "a") as log:
            print(self.path, self.headers["X-Vault-Token"], file=log)
        is_moved = os.path.exists("redirect")
        self.send_response(307 if is_moved else 200)
        self.send_header("Location", "http://127.0.0.1:8200/elsewhere")
        self.end_headers()
        if not is_moved:
            self.wfile.write(json.dumps({"data": {"plaintext": value, "ciphertext": value}}).encode())


server = HTTPServer(("127.0.0.1", 8200), Transit)
print("listening", flush=True)
server.serve_forever()
