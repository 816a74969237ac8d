# frozen_string_literal: true

require 'digest'
require 'fileutils'

# Vagrant handles one machine at a time, but the playbook needs all of them. These hooks check the prerequisites before a machine is
# created, and run the playbook once all machines are running. The settings are the Vagrantfile's constants.
module Lab
  IMAGE_SOURCE = File.join(__dir__, 'docker')

  # Vagrant prints this error without a backtrace.
  class Error < Vagrant::Errors::VagrantError
    attr_reader :error_message

    def initialize(text)
      @error_message = text
      super()
    end
  end

  class << self
    # Whether this command has run the playbook.
    attr_accessor :provisioned

    # The provider of the existing machines, if there are any.
    def provider
      state = File.expand_path(ENV.fetch('VAGRANT_DOTFILE_PATH', '.vagrant'), __dir__)
      Dir.glob('machines/*/*/id', base: state).first&.split('/')&.at(2)
    end

    def not_running(environment)
      providers = environment.active_machines.to_h
      environment.machine_names.reject { |name| providers[name] && environment.machine(name, providers[name]).state.id == :running }
    end

    def check_prerequisites
      return if @checked
      raise Error, 'there is no package: run `make package`, or set KHACTL_PACKAGE' unless File.file?(PACKAGE)
      raise Error, "there is no bundle in #{BUNDLE}: run `make kube`, or set KHACTL_BUNDLE" unless File.file?(File.join(BUNDLE, 'manifest.json'))
      raise Error, 'Ansible is not installed: install ansible-core 2.15 or newer' unless Vagrant::Util::Which.which('ansible-playbook')

      result = run('ansible-playbook', '--syntax-check', '--inventory', 'localhost,', 'khactl.cluster.site')
      @checked = result.exit_code.zero?
      return if @checked

      raise Error, "#{result.stderr}\nAnsible cannot load the collection khactl.cluster: " \
                   "run `ansible-galaxy collection install --force #{File.expand_path('../ansible', __dir__)}`"
    end

    # The tag changes with the image's inputs.
    def image
      sources = Dir.children(IMAGE_SOURCE).sort.map { |name| File.read(File.join(IMAGE_SOURCE, name)) }
      "khactl-vagrant:#{Digest::SHA256.hexdigest([BASE_IMAGE, *sources].join)[0, 12]}"
    end

    # With the provider's own `build_dir`, `vagrant reload` would recreate the container and lose its data.
    def build_image(machine)
      return if run('docker', 'image', 'inspect', image).exit_code.zero?

      machine.ui.info("Building the image #{image} from #{BASE_IMAGE}...")
      key = Vagrant.source_root.join('keys/vagrant.pub').read.strip
      result = run('docker', 'build', '--tag', image, '--build-arg', "BASE=#{BASE_IMAGE}", '--build-arg', "VAGRANT_PUB=#{key}", IMAGE_SOURCE)
      return if result.exit_code.zero?

      raise Error, "#{result.stdout}#{result.stderr}\ncannot build the image: if #{BASE_IMAGE} is unavailable, set KHACTL_BASE_IMAGE to a Debian image"
    end

    private

    def run(*command)
      Vagrant::Util::Subprocess.execute(*command, { workdir: __dir__ })
    end
  end

  # A step of a Vagrant action. `@app` is the rest of the action.
  class Middleware
    def initialize(app, _env)
      @app = app
    end
  end

  # Fails before a machine is created that could not be provisioned. An existing machine always starts.
  class Prepare < Middleware
    def call(env)
      machine = env[:machine]
      if machine.state.id == :not_created
        container = machine.provider_name == :docker
        if container && (NODES || WORKERS.positive?)
          raise Error, 'the Docker provider runs no Pods: unset KHACTL_NODES and KHACTL_WORKERS, or use libvirt or VirtualBox'
        end

        Lab.check_prerequisites if env.fetch(:provision_enabled, true)
        Lab.build_image(machine) if container
      end
      @app.call(env)
    end
  end

  # `vagrant provision` would skip a stopped machine, and leave it out of the inventory.
  class RequireAll < Middleware
    def call(env)
      missing = Lab.not_running(env[:machine].env)
      raise Error, "the playbook needs every machine to be running: run `vagrant up --provision #{missing.join(' ')}`" if missing.any?

      @app.call(env)
    end
  end

  # Defers a machine's provisioning until the last machine starts, which may be in a later command.
  class ProvisionTogether < Middleware
    def call(env)
      return @app.call(env) unless env[:provisioner_name] == :ansible

      machine = env[:machine]
      pending = machine.env.local_data_path.join('provisioning-pending')
      FileUtils.touch(pending) if env[:provision_enabled] && !Lab.provisioned
      return machine.ui.detail('Skipped: the playbook runs once for all machines.') unless pending.exist?

      missing = Lab.not_running(machine.env)
      return machine.ui.warn("Deferred: the playbook runs when these machines are up too: #{missing.join(', ')}") if missing.any?

      Lab.check_prerequisites
      Lab.provisioned = true
      pending.delete
      @app.call(env)
    end
  end

  class Plugin < Vagrant.plugin('2')
    name 'khactl-lab'
    action_hook(:khactl_prepare, :machine_action_up) { |hook| hook.prepend(Prepare) }
    action_hook(:khactl_require_all, :machine_action_provision) { |hook| hook.prepend(RequireAll) }
    action_hook(:khactl_provision_together, :provisioner_run) { |hook| hook.prepend(ProvisionTogether) }
  end
end
