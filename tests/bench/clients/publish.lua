-- Makes wrk post 256 bytes of text and print its summary as JSON.
wrk.method = "POST"
wrk.headers["Content-Type"] = "text/plain"
wrk.body = string.rep("x", 256)

function done(summary, latency)
  local e = summary.errors
  print(string.format('{"count":%d,"errors":%d,"seconds":%f,"p50_us":%d,"p99_us":%d}',
    summary.requests, e.connect + e.read + e.write + e.status + e.timeout, summary.duration / 1e6,
    latency:percentile(50), latency:percentile(99)))
end
