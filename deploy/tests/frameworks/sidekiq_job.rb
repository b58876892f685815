# Sidekiq: a job and a scheduled job. The worker process loads this file too.

ENV["REDIS_URL"] = "redis://#{ENV.fetch("FIRST_NODE")}"
require "sidekiq"

class Double
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("sidekiq-results", number * 2) }
  end
end

if $PROGRAM_NAME == __FILE__
  Double.perform_async(1)
  Double.perform_in(1, 2)
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), out: :err)
  begin
    # Sidekiq first looks for scheduled jobs after 10 to 15 s. Its versions differ in how a call blocks.
    deadline = Time.now + 60
    results = []
    while results.size < 2 && Time.now < deadline
      sleep 0.1
      results = Sidekiq.redis { |redis| redis.lrange("sidekiq-results", 0, -1) }
    end
    raise "the results are #{results}" unless results == %w[2 4]
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
  puts "ok"
end
