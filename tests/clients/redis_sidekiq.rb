# Sidekiq with immediate and scheduled jobs: ruby redis_sidekiq.rb PRODUCER_URL CONSUMER_URL JOBS
#
# The worker process loads this file too. It records each job in a file, independently of the server under test.

require 'sidekiq'
require 'sidekiq/api'
require 'tempfile'

PATIENCE_S = 120
Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)

class RecordJob
  include Sidekiq::Worker

  def perform(job)
    File.write(ENV.fetch('JOB_RECORD'), "#{job}\n", mode: 'a')
  end
end

def wait_for(what)
  deadline = Time.now + PATIENCE_S
  until yield
    raise "timed out waiting for #{what}" if Time.now > deadline

    sleep 0.05
  end
end

if Sidekiq.server?
  Sidekiq.logger.level = Logger::WARN
  Sidekiq.options[:poll_interval_average] = 0.2
else
  ENV['REDIS_URL'], consumer_url, count = ARGV[0], ARGV[1], Integer(ARGV[2])
  record = Tempfile.new
  environment = { 'REDIS_URL' => consumer_url, 'JOB_RECORD' => record.path }
  worker = spawn(environment, 'sidekiq', '--require', File.expand_path(__FILE__), '--concurrency', '4')
  begin
    count.times { |job| (job % 10).zero? ? RecordJob.perform_in(0.5, job) : RecordJob.perform_async(job) }
    done = 0
    while done < count
      wait_for("job #{done}") { File.foreach(record.path).count > done }
      done = File.foreach(record.path).count
    end
    wait_for('the heartbeat') { Sidekiq::ProcessSet.new.size == 1 }
  ensure
    Process.kill('TERM', worker)
    Process.wait(worker)
  end
  runs = File.foreach(record.path).map(&:to_i).tally
  wrong = (0...count).to_h { |job| [job, runs.fetch(job, 0)] }.reject { |_, times| times == 1 }
  raise "jobs and how often they ran: #{wrong}" unless wrong.empty?

  stats = Sidekiq::Stats.new
  found = [stats.processed, stats.failed, stats.enqueued, stats.scheduled_size]
  raise "processed, failed, enqueued and scheduled: #{found}" unless found == [count, 0, 0, 0]

  puts 'ok'
end
