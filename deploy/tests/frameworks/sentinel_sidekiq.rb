# Sidekiq through Sentinel, until it is killed. Each job writes the time at which it was added, so a
# recent time shows that the producer and the worker both work. The worker loads this file too.

require "sidekiq"

sentinels = ENV.fetch("SENTINELS").split(",").map do |address|
  host, port = address.split(":")
  { host: host, port: Integer(port) }
end
options = { url: "redis://mymaster", sentinels: sentinels, role: :master }
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server { |config| config.redis = options }

class WriteTime
  include Sidekiq::Worker

  def perform(time)
    Sidekiq.redis { |redis| redis.set("time:sidekiq", time) }
  end
end

if $PROGRAM_NAME == __FILE__
  spawn("sidekiq", "--concurrency", "2", "--require", File.expand_path(__FILE__), out: :err)
  loop do
    begin
      WriteTime.perform_async((Time.now.to_f * 1000).to_i)
    rescue StandardError => e
      warn e.inspect
    end
    sleep 0.25
  end
end
